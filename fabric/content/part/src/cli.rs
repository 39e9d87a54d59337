//! `smartswitch get`, `ls`, `where` and `forget`: ask a running node for files.

mod client;
mod collections;
pub mod hdfs;
mod jobs;
mod list;
mod location;
mod pacer;
mod pause;
mod prefetch;
mod progress;
mod queue;
mod retries;
mod totals;
mod whereabouts;

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use axum::http::{HeaderName, HeaderValue};
use clap::{Args, ValueHint};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use node_part::admin::AdminOption;
use node_part::terminal::{Escaped, note_output_error, say_error};
use percent_encoding::{AsciiSet, utf8_percent_encode};
use serde_json::Value;

pub use jobs::{ForgetOptions, forget};
pub use list::list;
pub use whereabouts::whereabouts;

use crate::UNRESERVED;
use crate::jobs::describe::Description;
use crate::reply::{SOURCES, refusal};
use client::{Client, Headers};
use location::Location;

/// Characters of a path that stay as they are in a name.
const NAMED: &AsciiSet = &UNRESERVED.remove(b'/').remove(b'%');
/// The same for a URL. Registries have `:` and `@` in their paths.
const ENCODED: &AsciiSet = &NAMED.remove(b':').remove(b'@');
const PROGRESS: &str = "{bar:30} {bytes}/{total_bytes}  {bytes_per_sec}  {eta}  {msg}";

const GET_EXAMPLES: &str = "\
Examples:
  smartswitch get models/llama/weights.bin             writes weights.bin here
  smartswitch get models/list.txt -o -                 writes to standard output
  smartswitch get models/llama --nodes all --pin 24h   prefetches a folder
  smartswitch get docker/library/debian:12 --nodes all       an image
  smartswitch get hub/owner/model@main --nodes zone:fra      a model
  smartswitch get s3/bucket/prefix/ --nodes 1,2a             objects of S3
  smartswitch get web/sets --files-from list --nodes all     listed files

Manual: docs/content.md#read-files, docs/content.md#prefetch";

/// Options of `get`.
#[derive(Debug, Args)]
#[command(after_help = GET_EXAMPLES)]
pub struct GetOptions {
    /// The origin and the path of the file, such as models/llama/weights.bin, or its URL at a node or at the origin.
    #[arg(value_name = "PATH")]
    pub path: String,
    /// The file to write. Default: the last part of PATH, in this folder. `-` is standard output.
    #[arg(short, long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub output: Option<PathBuf>,
    /// Prefetch to these nodes, and write no file: `all`, a zone such as zone:fra/row1, or ids or names such as 1,2a,cache-3.
    #[arg(long, value_name = "NODES", conflicts_with = "output")]
    pub nodes: Option<String>,
    /// Keep it from being evicted for this time, such as 90m, 24h or 7d. Pins may take half of a node's disk.
    #[arg(long, value_name = "TIME", requires = "nodes", value_parser = node_part::ttl::parse)]
    pub pin: Option<u64>,
    /// Prefetch only the files that FILE lists, one on each line, relative to PATH. `-` is standard input.
    #[arg(long, value_name = "FILE", requires = "nodes", conflicts_with = "platforms", value_hint = ValueHint::FilePath)]
    pub files_from: Option<PathBuf>,
    /// The platforms of an image, such as linux/arm64, or `all`. Default: Linux on this machine's CPU.
    #[arg(long = "platform", value_name = "PLATFORM", requires = "nodes", value_delimiter = ',')]
    pub platforms: Vec<String>,
    /// A header field for an HTTP origin, such as 'Authorization: Bearer TOKEN'. May be given several times.
    #[arg(short = 'H', long = "header", value_name = "FIELD", value_parser = field)]
    pub headers: Vec<(HeaderName, String)>,
    #[command(flatten)]
    node: NodeOptions,
}

/// Options of `ls`.
#[derive(Debug, Args)]
#[command(after_help = "Manual: docs/content.md#read-files")]
pub struct ListOptions {
    /// The origin and the path, such as models/llama, or its URL at a node or at the origin. Without it, the origins are listed.
    #[arg(value_name = "PATH", default_value = "", hide_default_value = true)]
    pub path: String,
    #[command(flatten)]
    node: NodeOptions,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

const WHERE_EXAMPLES: &str = "\
Examples:
  smartswitch where models/llama/weights.bin   a file
  smartswitch where models/llama               all files of a folder
  smartswitch where docker/library/debian:12   an image
  smartswitch where hdfs:///data/today         the blocks of HDFS files
  smartswitch where /mc/POOL/KEY               the memcached server of a key

Manual: docs/content.md#find-cached-files";

/// Options of `where`.
#[derive(Debug, Args)]
#[command(after_help = WHERE_EXAMPLES)]
pub struct WhereOptions {
    /// A file, a folder, an image, a model or a prefix of S3, named as for `get`. Also hdfs:///PATH and /mc/POOL/KEY.
    /// Without it, the origins are listed.
    #[arg(value_name = "PATH", default_value = "", hide_default_value = true)]
    pub path: String,
    /// The platforms of an image, such as linux/arm64, or `all`. Default: Linux on this machine's CPU.
    #[arg(long = "platform", value_name = "PLATFORM", value_delimiter = ',')]
    pub platforms: Vec<String>,
    /// A header for listing an image, a model or a prefix, such as 'Authorization: Bearer TOKEN'. May be given several times.
    #[arg(short = 'H', long = "header", value_name = "FIELD", value_parser = field)]
    pub headers: Vec<(HeaderName, String)>,
    #[command(flatten)]
    node: NodeOptions,
    /// Print JSON.
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Debug, Args)]
struct NodeOptions {
    #[command(flatten)]
    admin: AdminOption,
}

impl NodeOptions {
    /// Asks the node what a path stands for. Returns `None` if it has no `[content]`.
    fn describe(&self, path: &str) -> Result<Option<Description>, Box<dyn Error>> {
        self.admin.client().get_optional("/api/content/describe", &[("path", encode(path))])
    }

    /// Returns a client of the node's HTTP server.
    fn client(&self) -> Result<Client, Box<dyn Error>> {
        Client::for_files(self.listener()?.0, &self.admin.url).map_err(|error| error as _)
    }

    /// Returns the URL of the node's HTTP server, if the operator's credentials may go there.
    fn url_for_credentials(&self) -> Result<String, Box<dyn Error>> {
        let (listen, has_tls) = self.listener()?;
        // Only an address of this machine can be bound.
        let is_here = UdpSocket::bind((self.host()?, 0)).is_ok();
        match (is_here, listen.ip().is_loopback(), has_tls) {
            (false, true, _) => {
                Err("the node serves files only on its own machine: run the command there".into())
            }
            (false, _, true) => {
                Err("the command reads lists without TLS: run it on the node's machine".into())
            }
            _ => Ok(format!("http://{listen}")),
        }
    }

    /// Returns the address of the node's HTTP server, and whether it has TLS.
    fn listener(&self) -> Result<(SocketAddr, bool), Box<dyn Error>> {
        let status: Value = self.admin.client().get("/api/status", &[])?;
        let listen = status.pointer("/content/listen").and_then(Value::as_str);
        let listen = listen.ok_or("this node has no content: add [content] to its configuration")?;
        let mut listen: SocketAddr = listen.parse()?;
        if listen.ip().is_unspecified() {
            // The node listens at all its addresses: one of them is known.
            listen.set_ip(self.host()?);
        }
        Ok((listen, status.pointer("/content/has_tls") == Some(&Value::Bool(true))))
    }

    /// Returns the address of the admin server's machine. Of several it prefers IPv4, which `0.0.0.0` serves.
    fn host(&self) -> Result<IpAddr, Box<dyn Error>> {
        let scheme = if self.admin.url.contains("://") { "" } else { "http://" };
        let addresses = reqwest::Url::parse(&format!("{scheme}{}", self.admin.url))?.socket_addrs(|| None)?;
        Ok(addresses.iter().min_by_key(|address| address.is_ipv6()).ok_or("--admin has no address")?.ip())
    }
}

/// Returns a path as it stands in a URL.
fn encode(path: &str) -> String {
    format!("/{}", utf8_percent_encode(path.trim_start_matches('/'), ENCODED))
}

fn field(text: &str) -> Result<(HeaderName, String), node_part::BoxError> {
    let (name, value) = text.split_once(':').ok_or("give `NAME: VALUE`")?;
    HeaderValue::from_str(value)?;
    Ok((name.parse()?, value.trim().to_owned()))
}

/// Converts the headers that the operator has given with `--header`.
fn given_headers(headers: &[(HeaderName, String)]) -> Headers {
    headers.iter().map(|(name, value)| (name.to_string(), value.clone())).collect()
}

/// Reads a file, and tells where its bytes come from.
///
/// # Errors
/// If the node does not give the file, or it cannot be written.
pub fn get(options: &GetOptions) -> Result<(), Box<dyn Error>> {
    let location = Location::find(&options.node.admin.client(), &options.path)?;
    if let Some(nodes) = &options.nodes {
        return prefetch::prefetch(options, &location, nodes);
    }
    let path = &location.path;
    let mut headers = given_headers(&options.headers);
    headers.push((SOURCES.to_string(), "1".to_owned()));
    let response = options.node.client()?.get(&location.target(), &headers)?;
    let length = response.headers().get(SOURCES).and_then(|length| length.to_str().ok()?.parse().ok());
    let length: u64 = length.ok_or_else(|| {
        format!("{path} is a folder: `smartswitch ls` lists it; a page without a length needs curl")
    })?;
    let progress = ProgressBar::new(length).with_style(ProgressStyle::with_template(PROGRESS)?);
    let name = path.rsplit('/').find(|part| !part.is_empty()).unwrap_or("index");
    let output = options.output.as_deref().unwrap_or(Path::new(name));
    let copied = if output == Path::new("-") {
        copy(response, io::stdout().lock(), length, &progress)
    } else {
        save(response, output, length, &progress)
    };
    progress.finish_and_clear();
    match copied {
        Ok(from) => say_error(format_args!("{}: {} ({})", Escaped(path), HumanBytes(length), summary(&from))),
        Err(CopyError::Read { done, error }) => {
            return Err(
                format!("the node ended the file early, after {done} of {length} bytes: {error}").into()
            );
        }
        Err(CopyError::Write(error)) if output == Path::new("-") => note_output_error(error),
        Err(CopyError::Write(error)) => {
            return Err(format!("cannot write {}: {error}", output.display()).into());
        }
    }
    Ok(())
}

/// The number of bytes from each source.
type Sources = BTreeMap<String, u64>;

/// The side on which a download has failed.
enum CopyError {
    /// The response has ended after `done` bytes of the file.
    Read {
        done: u64,
        error: io::Error,
    },
    Write(io::Error),
}

/// Like [`copy`], but writes to a file, which gets its name only once it is complete.
fn save(body: impl Read, output: &Path, length: u64, progress: &ProgressBar) -> Result<Sources, CopyError> {
    let part = part_of(output);
    let from = copy(body, File::create(&part).map_err(CopyError::Write)?, length, progress);
    if from.is_err() && part != output {
        _ = std::fs::remove_file(&part);
    }
    let from = from?;
    std::fs::rename(&part, output).map_err(CopyError::Write)?;
    Ok(from)
}

/// Returns where a file is written until it is complete, so that nobody finds half of it under its name. Devices and pipes, such as
/// `/dev/null`, are written directly: a file must not take their place.
fn part_of(output: &Path) -> PathBuf {
    // `/dev/stdout` and `/proc/self/fd/1` are links, which may lead to a regular file.
    let is_descriptor = output.is_symlink() && (output.starts_with("/dev") || output.starts_with("/proc"));
    if is_descriptor || output.metadata().is_ok_and(|known| !known.is_file()) {
        return output.to_owned();
    }
    output.with_added_extension("part")
}

/// Copies the data of all frames. Returns the bytes by where they came from.
fn copy(
    mut body: impl Read,
    mut output: impl Write,
    length: u64,
    progress: &ProgressBar,
) -> Result<Sources, CopyError> {
    let mut from = Sources::new();
    let mut done = 0;
    let mut data = Vec::new();
    while done < length {
        let mut head = [0; 13];
        let cut = move |error| CopyError::Read { done, error };
        body.read_exact(&mut head).map_err(cut)?;
        let [kind, node @ .., a, b, c, d] = head;
        let source = match kind {
            0 => "memory".to_owned(),
            1 => "disk".to_owned(),
            2 => format!("node {:x}", u64::from_be_bytes(node)),
            _ => "origin".to_owned(),
        };
        let len = u64::from(u32::from_be_bytes([a, b, c, d]));
        data.clear();
        if body.by_ref().take(len).read_to_end(&mut data).map_err(cut)? as u64 != len {
            return Err(cut(io::ErrorKind::UnexpectedEof.into()));
        }
        output.write_all(&data).map_err(CopyError::Write)?;
        done += len;
        *from.entry(source).or_default() += len;
        progress.set_position(done);
        progress.set_message(summary(&from));
    }
    output.flush().map_err(CopyError::Write)?;
    Ok(from)
}

fn summary(from: &Sources) -> String {
    let total = from.values().sum::<u64>().max(1);
    let parts = from.iter().map(|(source, bytes)| format!("{source} {} %", bytes * 100 / total));
    parts.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_file_takes_the_place_of_a_device() {
        assert_eq!(part_of(Path::new("/dev/null")), Path::new("/dev/null"));
        assert_eq!(part_of(Path::new("/proc/self/exe")), Path::new("/proc/self/exe"));
        assert_eq!(part_of(Path::new("/no/such/file.bin")), Path::new("/no/such/file.bin.part"));
    }
}
