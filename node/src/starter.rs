//! Opens the parts. A part that cannot be opened waits, and keeps no other part from serving.

use std::sync::Arc;

use naming_directory_part::Directory;
use naming_directory_part::kind::watch_directory;
use node_part::barrier::Barrier;
use node_part::config::File;
use node_part::kind::{Kind, Wiring};
use node_part::{BoxError, Part, systemd};
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;

use crate::parts;
use crate::status::Registry;

/// A part that is open and has to be run, with its name.
pub(crate) type Opened = (&'static str, Arc<dyn Part>);

/// The parts that are not open yet.
pub(crate) struct Starter {
    waiting: Vec<Box<dyn Kind>>,
    wiring: Wiring,
    opened: UnboundedSender<Opened>,
    late: Vec<(&'static str, File)>,
}

impl Starter {
    /// Prepares all parts, and takes the node over from an old process. Must be called before there is a runtime.
    pub(crate) fn prepare(
        file: &File,
        mut wiring: Wiring,
        opened: UnboundedSender<Opened>,
    ) -> Result<Self, BoxError> {
        let (mut waiting, document) = (parts::all(), file.document());
        waiting.iter_mut().try_for_each(|kind| kind.prepare(&document, &mut wiring))?;
        wiring.take_over()?;
        Ok(Self { waiting, wiring, opened, late: Vec::new() })
    }

    /// Opens the parts for the first time. Fails if a strict part does, or if the node would serve nothing. A node without a file is
    /// started by hand, so all its parts are strict.
    pub(crate) fn start(&mut self, file: &File, registry: &Registry) -> Result<(), BoxError> {
        let mut failures = Vec::new();
        for mut kind in std::mem::take(&mut self.waiting) {
            let Err(error) = self.open(&mut *kind, file, registry) else { continue };
            if kind.is_strict() || self.wiring.is_default {
                return Err(error);
            }
            failures.push((kind.about().name, error));
            self.waiting.push(kind);
        }
        if !failures.is_empty() && registry.describe().is_empty() {
            return Err(failures.swap_remove(0).1);
        }
        failures
            .into_iter()
            .for_each(|(name, error)| _ = registry.set_troubles(name, vec![error.to_string()]));
        Ok(())
    }

    /// Returns whether the node has been told to stop.
    pub(crate) fn is_draining(&self) -> bool {
        *self.wiring.draining.borrow()
    }

    pub(crate) fn barrier(&self) -> Barrier {
        self.wiring.barrier.clone()
    }

    /// Returns a watch that gets the directory when it opens.
    pub(crate) fn directory(&mut self) -> watch::Receiver<Option<Arc<Directory>>> {
        watch_directory(&mut self.wiring)
    }

    /// Tries the waiting parts again.
    pub(crate) fn retry(&mut self, file: &File, registry: &Registry) {
        for mut kind in std::mem::take(&mut self.waiting) {
            match self.open(&mut *kind, file, registry) {
                Ok(()) => self.late.extend(kind.about().sections().map(|section| (section, file.clone()))),
                Err(error) => {
                    // The attempt may have opened a port, at which no client must wait.
                    systemd::release_closed();
                    registry.set_troubles(kind.about().name, vec![error.to_string()]);
                    self.waiting.push(kind);
                }
            }
        }
    }

    fn open(&mut self, kind: &mut dyn Kind, file: &File, registry: &Registry) -> Result<(), BoxError> {
        match kind.open(&file.document(), &mut self.wiring)? {
            Some(part) => {
                registry.add(kind.about().name, &part);
                // Fails if the node stops.
                _ = self.opened.send((kind.about().name, part));
            }
            None => registry.remove(kind.about().name),
        }
        Ok(())
    }

    /// Returns whether the part of a section waits. It will start with the newest configuration.
    pub(crate) fn waits(&self, section: &str) -> bool {
        self.waiting.iter().any(|kind| kind.about().sections().any(|own| own == section))
    }

    /// Returns the sections of the parts that have started late, each with the configuration of that time.
    pub(crate) fn late(&self) -> &[(&'static str, File)] {
        &self.late
    }
}
