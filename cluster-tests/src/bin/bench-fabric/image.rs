//! Clients in three racks pull the same image at once. Each rack has a cache, which is empty at first.

use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::Command;

use cluster_tests::line;

use crate::ground::{Cache, Ground, Revalidation, in_turn, random_file};
use crate::report::{NGINX, NODE, Report};
use crate::{ROUND_TRIP, reader};

const CLIENTS: usize = 50;
const RACKS: u64 = 3;
/// The sizes of the layers, in percent of the image.
const LAYERS: [u64; 3] = [60, 30, 10];
const BLOBS: &str = "v2/app/blobs";
/// The places of the origin.
const NEAR: &str = "same machine";
const FAR: &str = "1 Gbit/s, 20 ms";

/// Measures the pull of an image of so many MiB.
pub(crate) fn measure(
    files: &Path,
    mib: u64,
    rounds: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let bytes = mib << 20;
    fs::create_dir_all(files.join(BLOBS))?;
    let layers: Vec<String> =
        LAYERS.iter().map(|percent| layer(files, bytes * percent / 100)).collect::<Result<_, _>>()?;
    for round in 0..rounds {
        for &(origin, program) in in_turn(&[(NEAR, NODE), (NEAR, NGINX), (FAR, NODE), (FAR, NGINX)], round) {
            let mut ground = Ground::new(files)?;
            if origin == FAR {
                ground.upstream = line::to(ground.upstream, ROUND_TRIP)?;
            }
            let start = |rack| match program {
                NODE => Ok(ground.node(rack, 2 * bytes, bytes, "kind = \"registry\"")),
                _ => ground.nginx(Revalidation::Never),
            };
            let caches: Vec<Cache> = (1..=RACKS).map(start).collect::<Result<_, _>>()?;
            // A client fetches its three layers at once, as containerd does.
            let measured = reader::measure(&caches, CLIENTS * layers.len(), |reader| {
                let (client, layer) = (reader / layers.len(), reader % layers.len());
                reader::read(caches[client % caches.len()].address, [&layers[layer]])
            })?;
            report.add_image(origin, program, measured, ground.registry_bytes()?);
        }
    }
    Ok(())
}

/// Gives the origin a layer. Returns its path in URLs.
fn layer(files: &Path, bytes: u64) -> Result<String, Box<dyn Error>> {
    let file = files.join("layer");
    random_file(&file, bytes)?;
    let said = String::from_utf8(Command::new("sha256sum").arg(&file).output()?.stdout)?;
    let path = format!("{BLOBS}/sha256:{}", said.get(..64).ok_or("sha256sum tells no digest")?);
    fs::rename(file, files.join(&path))?;
    Ok(format!("/{path}"))
}
