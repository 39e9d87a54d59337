//! Filters of datagrams on the packet path.

use std::fmt::Debug;
use std::sync::Arc;

use node_part::BoxError;
use node_part::config::Document;
use stream_part::filters::{self, FilterConfig};

use super::{About, Kind, Opening, Wiring};

pub(super) struct Filters;

impl Kind for Filters {
    fn about(&self) -> About {
        About { name: "filters", ..About::default() }
    }

    fn read(&self, document: &Document<'_>) -> Box<dyn Debug> {
        Box::new(config(document))
    }

    fn prepare(&mut self, document: &Document<'_>, wiring: &mut Wiring) -> Result<(), BoxError> {
        let Some(switch) = fabric_switch::Config::read(document) else { return Ok(()) };
        let filters = Arc::new(filters::Filters::new(config(document), &switch));
        wiring.shared.functions.push(Arc::clone(&filters) as _);
        wiring.shared.filters = Some(filters);
        Ok(())
    }

    fn open(&mut self, _: &Document<'_>, wiring: &mut Wiring) -> Opening {
        Ok(wiring.shared.filters.clone().map(|filters| filters as _))
    }
}

fn config(document: &Document<'_>) -> Vec<FilterConfig> {
    FilterConfig::read(document, stream_part::Config::read(document).as_ref())
}
