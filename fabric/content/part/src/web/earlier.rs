//! Copies that version 0.1.0 has stored. It named them by origin and path, and by what a `HEAD` said: `/files/ORIGIN/PATH/v=VERSION`.

use std::sync::Arc;

use axum::body::Body;
use axum::http::{HeaderMap, Method};
use fabric_web::{Part, Record};

use super::{Request, Web};
use crate::origin::{self, describe};

impl Web {
    /// Makes a record for such a copy of a URL, if the origin still has the same version.
    pub(super) async fn adopt_earlier(&self, request: &Request) -> Option<()> {
        if request.query.is_some()
            || request.path.ends_with('/')
            || self.records.find(&request.url).await.is_some()
        {
            return None;
        }
        let file = crate::http::name(&format!("/{}{}", request.site.name, request.path)).ok()?;
        self.store.list(file.as_name(), 1).await.first()?;
        // That version read without a client's credentials, too.
        let reply = self.send(request, Method::HEAD, HeaderMap::new(), Body::empty()).await.ok()?;
        let body = Part::of(reply.status(), reply.headers())?.body;
        let mut record = Record::new(&request.url, body, &HeaderMap::new(), "", reply.headers())?;
        record.object = origin::object(file.as_name(), describe(reply.headers(), record.body.length)).ok()?;
        record.is_open = true;
        self.is_stored(&record.object, 0).await.then(|| self.records.keep(&request.url, &Arc::new(record)))
    }
}
