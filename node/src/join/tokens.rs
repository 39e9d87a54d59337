//! `smartswitch token`, and the routes of the admin server that it asks.
//!
//! | route | reply |
//! |---|---|
//! | `GET /api/join/tokens` | the tokens without their secrets, and the nodes |
//! | `POST /api/join/tokens?ttl_s=N` | a new token |
//! | `POST /api/join/revoke?token=ID`, or `?node=ID` | `null`; a node is then locked out in the background |

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use clap::{Args, Subcommand};
use fabric_quic::pki::date;
use naming::NodeId;
use naming_directory_part::revocation::RevokeError;
use node_join::{Id, Token};
use node_part::BoxError;
use node_part::admin::{AdminOption, say};
use node_part::kind::Outcome;
use serde::{Deserialize, Serialize};

use super::part::Server;
use super::unix;

/// The last second that a date can show.
const LAST_SECOND: u64 = 253_402_300_799;

const EXAMPLES: &str = "\
Examples:
  smartswitch token create --ttl 1h    prints a `smartswitch join` command
  smartswitch token list               the tokens, and the nodes that joined
  smartswitch token revoke 5f2c9a1e    nobody else can join with this token
  smartswitch token revoke --node ID   all nodes lock this node out, for good

Only `revoke --node` works on any node. The others need the first node.

Manual: docs/joining.md#security, docs/certificates.md#revoke-a-node";

/// Options of `token`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
#[command(mut_arg("url", |admin| admin.global(true).help("The first node's admin server")))]
pub(super) struct TokenOptions {
    #[command(subcommand)]
    command: TokenCommand,
    #[command(flatten)]
    admin: AdminOption,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Make a token, and print the command that joins with it.
    Create {
        /// How long it is valid, such as 90m, 24h or 7d.
        #[arg(long, value_name = "TIME", default_value = "24h", value_parser = node_part::ttl::parse)]
        ttl: u64,
        /// Print JSON: {"id", "token"}.
        #[arg(long)]
        json: bool,
    },
    /// List the tokens, and the nodes that have joined.
    List {
        /// Print JSON: {"tokens": [{"id", "state", "expires"}], "nodes": [{"id", "state", "expires", "name", "token"}]}.
        #[arg(long)]
        json: bool,
    },
    /// Revoke a token, or lock a node out.
    Revoke {
        /// The token, or its id. Nodes that have joined with it stay.
        #[arg(value_name = "TOKEN", required_unless_present = "node", conflicts_with = "node")]
        token: Option<String>,
        /// The node's id or name. This cannot be undone.
        #[arg(long, value_name = "ID")]
        node: Option<String>,
        /// Revoke the node although the fleet does not list it.
        #[arg(long, conflicts_with = "token")]
        force: bool,
        /// Exit with 1 while a running node still accepts the revoked one. Otherwise that is only a warning.
        #[arg(long, conflicts_with = "token")]
        strict: bool,
    },
}

#[derive(Deserialize, Serialize)]
pub(super) struct Listing {
    tokens: Vec<Row>,
    nodes: Vec<Row>,
}

impl Listing {
    pub(super) fn has_node(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|row| row.id == node.to_string())
    }

    /// Returns the nodes that have joined, with their names.
    pub(super) fn names(&self) -> impl Iterator<Item = (NodeId, Option<String>)> {
        self.nodes.iter().filter_map(|row| Some((row.id.parse().ok()?, row.name.clone())))
    }

    /// Returns the id of the token with which a node has joined, if that token is still valid.
    pub(super) fn valid_token_of(&self, node: NodeId) -> Option<String> {
        let token = self.nodes.iter().find(|row| row.id == node.to_string())?.token.clone()?;
        self.tokens.iter().any(|row| row.id == token && row.state == "valid").then_some(token)
    }
}

/// A token, or a node with its certificate.
#[derive(Deserialize, Serialize)]
struct Row {
    id: String,
    /// `valid`, `expired` or `revoked`.
    state: String,
    expires: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
}

impl Row {
    fn new(id: String, expires: u64, is_revoked: bool) -> Self {
        let state = match () {
            () if is_revoked => "revoked",
            () if expires <= unix(SystemTime::now()) => "expired",
            () => "valid",
        };
        let expires = date(UNIX_EPOCH + Duration::from_secs(expires.min(LAST_SECOND)));
        Self { id, state: state.to_owned(), expires, name: None, token: None }
    }
}

pub(super) fn token(options: &TokenOptions) -> Outcome {
    let admin = options.admin.client();
    match &options.command {
        TokenCommand::Create { ttl, json } => {
            let token: Token = admin.post("/api/join/tokens", &[("ttl_s", ttl.to_string())])?;
            match json {
                true => say(format_args!("{}", serde_json::json!({ "id": token.id(), "token": token }))),
                false => say(format_args!("smartswitch join {token}")),
            }
        }
        TokenCommand::List { json } => {
            let listing: Listing = admin.get("/api/join/tokens", &[])?;
            match json {
                true => say(format_args!("{}", serde_json::to_string(&listing)?)),
                false => show(&listing),
            }
        }
        TokenCommand::Revoke { node: Some(node), force, strict, .. } => {
            super::revoke::revoke(&admin, node, *force, *strict)?
        }
        TokenCommand::Revoke { token, .. } => {
            // A secret must not go into a URL.
            let token = token.clone().unwrap_or_default();
            let id = if token.contains('.') { token.parse::<Token>()?.id() } else { token };
            admin.post::<()>("/api/join/revoke", &[("token", id.clone())])?;
            say(format_args!("token {id} is revoked; nodes that have joined with it stay"));
        }
    }
    Ok(())
}

fn show(Listing { tokens, nodes }: &Listing) {
    say(format_args!("TOKEN     STATE    EXPIRES"));
    tokens.iter().for_each(|Row { id, state, expires, .. }| say(format_args!("{id}  {state:<7}  {expires}")));
    if !nodes.is_empty() {
        say(format_args!(""));
        say(format_args!("NODE              STATE    CERTIFICATE EXPIRES   TOKEN     NAME"));
    }
    for Row { id, state, expires, name, token } in nodes {
        let [name, token] = [name, token].map(|text| text.as_deref().unwrap_or("-"));
        say(format_args!("{id}  {state:<7}  {expires}  {token:<8}  {name}"));
    }
}

/// The state of the routes. Only the issuer has a server.
type Shared = State<Option<Arc<Server>>>;
type Answer<T> = Result<Json<T>, (StatusCode, String)>;

pub(super) fn router(server: Option<Arc<Server>>) -> Router {
    Router::new()
        .route("/api/join/tokens", get(list).post(create))
        .route("/api/join/revoke", post(revoke))
        .with_state(server)
}

/// Runs `work` on a thread that may wait for the ledger's file.
async fn answer<T: Send + 'static>(
    State(server): Shared,
    work: impl FnOnce(&Server) -> Result<T, BoxError> + Send + 'static,
) -> Answer<T> {
    let elsewhere =
        "this node has no tokens; run the command on the first node, which has `listen` in [join]\n";
    let server = server.ok_or((StatusCode::NOT_FOUND, elsewhere.to_owned()))?;
    let outcome =
        tokio::task::spawn_blocking(move || work(&server)).await.unwrap_or_else(|panic| Err(panic.into()));
    outcome.map(Json).map_err(|error| (StatusCode::CONFLICT, format!("{error}\n")))
}

async fn list(server: Shared) -> Answer<Listing> {
    answer(server, |server| {
        let ledger = server.issuer.ledger();
        let tokens =
            ledger.tokens.iter().map(|token| Row::new(token.id().to_owned(), token.expires, token.revoked));
        let nodes = ledger.nodes.iter().map(|(id, node)| Row {
            name: node.name.clone(),
            token: node.token.clone(),
            ..Row::new(id.to_string(), node.expires, node.revoked || server.directory.is_revoked(id.0))
        });
        Ok(Listing { tokens: tokens.collect(), nodes: nodes.collect() })
    })
    .await
}

#[derive(Deserialize)]
struct Create {
    ttl_s: u64,
}

async fn create(server: Shared, Query(Create { ttl_s }): Query<Create>) -> Answer<Token> {
    answer(server, move |server| {
        let ttl = Duration::from_secs(node_part::ttl::check(ttl_s)?);
        let token = server.issuer.create_token(server.address.clone(), ttl)?;
        tracing::info!(token = token.id(), ttl_s, "a join token was created");
        Ok(token)
    })
    .await
}

#[derive(Deserialize)]
struct Revoke {
    token: Option<String>,
    node: Option<Id>,
}

async fn revoke(server: Shared, Query(Revoke { token, node }): Query<Revoke>) -> Answer<()> {
    answer(server, move |server| {
        match (&token, node) {
            (Some(token), None) => server.issuer.change(|ledger| ledger.revoke_token(token))?,
            (None, Some(Id(node))) if node == server.directory.node() => {
                return Err(RevokeError::Itself.into());
            }
            (None, Some(Id(node))) => {
                server.issuer.change(|ledger| ledger.revoke_node(node))?;
                server.directory.begin_revocation(node)?;
            }
            _ => return Err("give either `token` or `node`".into()),
        }
        tracing::info!(token, node = node.map(String::from), "a join token or a node was revoked");
        Ok(())
    })
    .await
}
