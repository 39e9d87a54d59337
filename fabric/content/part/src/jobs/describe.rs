//! Tells commands what a path stands for, so that they can expand an image, a model or a folder into its files.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Json, Response};
use serde::{Deserialize, Serialize};

use super::census::Census;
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
pub(crate) async fn describe(State(census): State<Arc<Census>>, Query(query): Query<PathQuery>) -> Response {
    let name = match origin::name(&query.path) {
        Ok(name) => name,
        Err(error) => return (StatusCode::BAD_REQUEST, format!("{error}\n")).into_response(),
    };
    let description = if census.frontend.web_request(&query.path).is_some() {
        Description::Http(census.find_server(name.as_name().prefix(2)).await.unwrap_or_default())
    } else if census.frontend.files.find(name.as_name()).await.is_ok_and(|thing| thing.file.is_none()) {
        Description::Folder
    } else {
        Description::File
    };
    Json(description).into_response()
}
