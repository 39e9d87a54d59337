//! The packet path. In the list it follows all parts whose functions it runs.

use std::fmt::Debug;
use std::sync::Arc;

use fabric_switch::Config;
use node_part::BoxError;
use node_part::config::Document;

use super::{About, Kind, Opening, Wiring};

#[derive(Default)]
pub(super) struct Switch(Option<Arc<fabric_switch::Switch>>);

impl Kind for Switch {
    fn about(&self) -> About {
        About {
            name: "dataplane",
            main_sections: &["dataplane"],
            script: include_str!("switch.js"),
            ..About::default()
        }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(Config::read(document))
    }

    /// DPDK starts only once in a process, and before the runtime, whose threads must not inherit the cores of the workers.
    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        let Some(config) = Config::read(document) else { return Ok(()) };
        let switch = fabric_switch::Switch::start(config, std::mem::take(&mut wiring.shared.functions))?;
        wiring.shared.clock = Some(switch.clock());
        wiring.shared.workers = switch.external();
        self.0 = Some(Arc::new(switch));
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, _: &mut Wiring) -> Opening {
        Ok(self.0.take().map(|switch| switch as _))
    }
}
