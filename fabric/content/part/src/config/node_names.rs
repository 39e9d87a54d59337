//! The key `node_names` of an `[[origin]]`: the host names by which clients call the node.

use fabric_web::Place;
use naming::host::DnsName;
use node_part::config::Reader;

const EXPECTED: &str = "host names without a port, such as \"cache.rack.example\"";

/// Returns the names in lower case, and without a final dot. `place` is the origin's `url`.
pub(super) fn read(table: &mut Reader<'_, '_>, place: Option<&Place>, host_of_client: bool) -> Vec<String> {
    let items =
        table.parsed_list::<String>("node_names", EXPECTED).map(|list| list.value).unwrap_or_default();
    if !items.is_empty() && !host_of_client {
        let problem = "`node_names` has no effect, because all host names share this origin's cache";
        table.error(&table.span, problem, "remove it; it is for `kind = \"s3\"` and `host = \"client\"`");
        return Vec::new();
    }
    let mut names = Vec::new();
    for item in items {
        let name = item.value.trim_suffix('.').to_ascii_lowercase();
        if item.value.parse::<DnsName>().is_err() || name == "localhost" {
            let remedy = format!("give {EXPECTED}; IP addresses and `localhost` need no entry");
            table.error(&item.span, "this entry of `node_names` is not valid", remedy);
        } else if place.is_some_and(|place| place.has_host(&name)) {
            table.error(&item.span, "this entry of `node_names` is the host in `url`", "remove it");
        } else if place.is_some_and(|place| is_below(&name, place)) {
            let problem = "this entry of `node_names` names a bucket, because it is below the host in `url`";
            table.error(&item.span, problem, "call the node by a name outside that domain");
        }
        names.push(name);
    }
    names
}

/// Whether a name is a subdomain of a place's host. Stores ignore the port when they look for a bucket in `Host`.
fn is_below(name: &str, place: &Place) -> bool {
    let host = place.host().split(':').next().unwrap_or_default();
    name.ends_with(&format!(".{}", host.to_ascii_lowercase()))
}
