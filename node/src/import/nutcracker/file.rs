//! twemproxy's YAML as it stands in the file.
//!
//! twemproxy takes every value as text: `"400"`, `0400` and `400` are the same number to it. So does this reader.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The keys that a pool of twemproxy may have. `reuse_port` is a common misspelling of `reuseport`.
const KEYS: [&str; 19] = [
    "listen",
    "hash",
    "hash_tag",
    "distribution",
    "timeout",
    "backlog",
    "client_connections",
    "tcpkeepalive",
    "preconnect",
    "reuseport",
    "reuse_port",
    "redis",
    "redis_auth",
    "redis_db",
    "server_connections",
    "auto_eject_hosts",
    "server_retry_timeout",
    "server_failure_limit",
    "servers",
];

/// A pool of the file, with the keys that mean something to a node.
#[derive(Debug, Deserialize)]
pub(super) struct Pool {
    pub(super) listen: Option<String>,
    pub(super) hash: Option<String>,
    pub(super) hash_tag: Option<String>,
    pub(super) distribution: Option<String>,
    pub(super) timeout: Option<String>,
    pub(super) client_connections: Option<String>,
    pub(super) redis: Option<String>,
    pub(super) server_connections: Option<String>,
    pub(super) auto_eject_hosts: Option<String>,
    pub(super) server_retry_timeout: Option<String>,
    pub(super) server_failure_limit: Option<String>,
    #[serde(default)]
    pub(super) servers: Vec<String>,
    /// Keys that twemproxy does not know.
    #[serde(skip)]
    pub(super) unknown: Vec<String>,
}

/// Reads all pools, by name.
pub(super) fn read(yaml: &str) -> Result<BTreeMap<String, Pool>, serde_saphyr::Error> {
    let mut pools: BTreeMap<String, Pool> = serde_saphyr::from_str(yaml)?;
    let keys: BTreeMap<String, BTreeMap<String, IgnoredAny>> = serde_saphyr::from_str(yaml)?;
    for (pool, keys) in pools.values_mut().zip(keys.into_values()) {
        pool.unknown = keys.into_keys().filter(|key| !KEYS.contains(&key.as_str())).collect();
    }
    Ok(pools)
}

/// Reads a whole number.
pub(super) fn number(key: &str, text: &str) -> Result<u64, String> {
    let is_number = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let number = is_number.then(|| text.parse().ok()).flatten();
    number.ok_or_else(|| format!("`{key}: {text}` is not a whole number"))
}

/// Reads `true` or `false`. The other spellings of YAML count as well, which twemproxy refuses.
pub(super) fn truth(key: &str, text: Option<&str>) -> Result<bool, String> {
    match text.map(str::to_ascii_lowercase).as_deref() {
        Some("true" | "yes" | "on") => Ok(true),
        None | Some("false" | "no" | "off") => Ok(false),
        Some(_) => Err(format!("`{key}: {}` is neither `true` nor `false`", text.unwrap_or_default())),
    }
}
