//! Reads the configuration of the datagram filters and starts them.

use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::kind::add_functions;
use node_part::BoxError;
use node_part::config::Document;
use node_part::kind::{About, Kind, Opening, Wiring};

use super::{FilterConfig, Filters};

/// Returns the object through which a node configures and starts the datagram filters.
pub fn new() -> Box<dyn Kind> {
    Box::new(Datagrams)
}

/// Returns the slot of the filters, which is filled if there is a packet path.
pub(crate) fn filters(wiring: &mut Wiring) -> &mut Option<Arc<Filters>> {
    wiring.shared.slot()
}

struct Datagrams;

impl Kind for Datagrams {
    fn about(&self) -> About {
        About { name: "filters", script: include_str!("page.js"), ..About::default() }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(FilterConfig::read(document))
    }

    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        let Some(switch) = fabric_switch::Config::read(document) else { return Ok(()) };
        let part = Arc::new(Filters::new(FilterConfig::read(document), &switch));
        add_functions(wiring, Arc::clone(&part) as _);
        *filters(wiring) = Some(part);
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Opening {
        Ok(filters(wiring).clone().map(|part| part as _))
    }
}
