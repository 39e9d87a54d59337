//! Tells commands what a path stands for, so that they can expand an image, a model or a folder into its files.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use naming::NameRef;
use serde::{Deserialize, Serialize};

use crate::ContentPart;
use crate::config::Place;
use crate::folder::origin;
use crate::peer::wire::Server;

/// The meaning of a path.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Description {
    /// A file of a folder, or a path that the node does not find.
    File,
    Folder,
    /// A path of an HTTP origin. The settings are empty if no node with the origin answers.
    Http(Server),
}

#[derive(Deserialize)]
pub(crate) struct PathQuery {
    /// `/ORIGIN/PATH`, encoded as in a URL.
    pub(crate) path: String,
}

/// `GET /api/content/describe`
pub(crate) async fn describe(
    State(part): State<Arc<ContentPart>>,
    Query(query): Query<PathQuery>,
) -> Response {
    let name = match origin::name(&query.path) {
        Ok(name) => name,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    let description = if part.frontend.web_request(&query.path).is_some() {
        Description::Http(part.find_server(name.as_name().prefix(2)).await.unwrap_or_default())
    } else if part.files.find(name.as_name()).await.is_ok_and(|thing| thing.file.is_none()) {
        Description::Folder
    } else {
        Description::File
    };
    Json(description).into_response()
}

impl ContentPart {
    /// Returns the settings of `/files/ORIGIN`, if it is an HTTP origin of this node.
    pub(crate) fn own_server(&self, origin: NameRef<'_>) -> Option<Server> {
        let Some(own) = self.files.own_origin(origin) else {
            return self
                .web
                .sites
                .describe_registry(std::str::from_utf8(origin.components().nth(1)?.value()).ok()?);
        };
        let Place::Web(web) = &own.place else { return None };
        Some(Server {
            kind: web.kind.unwrap_or_default().to_owned(),
            url: web.place.root() + web.place.path(),
        })
    }

    /// Returns the settings of the HTTP origin `/files/ORIGIN`, from this node or from one that has it.
    pub(super) async fn find_server(&self, origin: NameRef<'_>) -> Option<Server> {
        match self.own_server(origin) {
            Some(server) => Some(server),
            None => self.ask_for_server(origin).await,
        }
    }
}
