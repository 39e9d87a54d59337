//! Starts interception. The part runs on every node, and is idle until another part asks for a server.

use std::fmt::Debug;
use std::sync::Arc;

use node_part::BoxError;
use node_part::config::Document;
use node_part::kind::{About, Kind, Opening, Wiring};

use super::Interceptor;
use super::steering::Workers;
use crate::Config;
use crate::kind::add_functions;

/// Returns the object through which a node starts interception.
pub fn new() -> Box<dyn Kind> {
    Box::new(Interception)
}

/// Returns the node's interceptor.
pub fn interceptor(wiring: &mut Wiring) -> Interceptor {
    wiring.shared.slot::<Interceptor>().clone()
}

struct Interception;

impl Kind for Interception {
    fn about(&self) -> About {
        About { name: "intercept", ..About::default() }
    }

    /// Each part reads `intercept` in its own section.
    fn read(&self, _: &Document<'_>) -> Box<dyn Debug> {
        Box::new(())
    }

    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        _ = interceptor(wiring).0.draining.set(wiring.draining.clone());
        _ = interceptor(wiring).0.drain.set(wiring.node.drain);
        if let Some(workers) = Config::read(document).as_ref().and_then(Workers::new) {
            let workers = Arc::clone(interceptor(wiring).0.workers.get_or_init(|| Arc::new(workers)));
            add_functions(wiring, workers);
        }
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Opening {
        Ok(Some(Arc::new(interceptor(wiring))))
    }
}
