//! Keeps eBPF programs on the TC hooks of interfaces, beside the programs of others. It neither loads programs nor knows what they do.
//!
//! Another tool can remove a program, for example with `tc qdisc del`. The kernel refuses to attach a program twice, so
//! [`Attachment::restore`] simply tries again: a success shows that the program was gone. Listing the programs would need `CAP_SYS_ADMIN`.
//!
//! [`Removals`] reports such events in the log and the status. [`ingress_programs`] lists the programs of a hook in their order.

mod clsact;
mod listing;
mod removals;

use std::mem;

use aya::programs::tc::{NlOptions, SchedClassifierLink, TcAttach, TcError, TcHandle};
use aya::programs::{Link as _, LinkOrder, ProgramError, SchedClassifier, TcAttachType};
use aya::util::KernelVersion;
use nix::libc::EEXIST;
use nix::net::if_::if_nametoindex;

use clsact::Clsact;
pub use listing::{Program, ingress_programs};
pub use removals::Removals;

/// The upper half of the handles of all the node's filters: a number that others are unlikely to use.
const HANDLE_MAJOR: u16 = 0x5357;

/// The reason why a program is not attached.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages say it")]
pub enum AttachError {
    #[error("it has the qdisc `ingress`, which conflicts with `clsact`")]
    IngressQdisc,
    #[error(transparent)]
    Refused(#[from] ProgramError),
}

/// How a program is attached.
#[derive(Clone, Copy, Debug)]
pub enum Method {
    /// By a link, before the programs of others. A link ends with its process, but needs [Linux 6.6](has_links).
    FirstLink,
    /// By a link, after the other links.
    LastLink,
    /// As a filter, which outlives a process that is killed.
    Filter(Filter),
}

/// Identifies one of the node's filters on an interface.
#[derive(Clone, Copy, Debug)]
pub struct Filter {
    /// Filters with a lower priority run first.
    pub priority: u16,
    /// The lower half of the handle. An ingress and an egress filter with the same priority must have different numbers.
    pub number: u16,
}

impl Filter {
    /// Removes the filter, whichever process has attached it. Returns whether it was there.
    pub fn remove(self, interface: &str, hook: TcAttachType) -> bool {
        let was_there = self.detach(interface, hook);
        if was_there {
            drop(Clsact::of(interface));
        }
        was_there
    }

    /// Like [`remove`](Self::remove), but keeps the qdisc.
    pub fn detach(self, interface: &str, hook: TcAttachType) -> bool {
        let Ok(index) = if_nametoindex(interface) else { return false };
        SchedClassifierLink::attached(index, hook.into(), self.priority, self.handle(), None)
            .is_ok_and(|filter| filter.detach().is_ok())
    }

    fn handle(self) -> TcHandle {
        TcHandle::new(HANDLE_MAJOR, self.number)
    }
}

/// Returns whether the kernel can attach TC programs by links.
pub fn has_links() -> bool {
    KernelVersion::current().is_ok_and(|version| version >= KernelVersion::new(6, 6, 0))
}

/// A program on one hook of one interface. Dropping this detaches the program.
pub struct Attachment {
    hook: TcAttachType,
    method: Method,
    link: SchedClassifierLink,
    /// The qdisc of a filter. Dropped after `link`, because only an empty qdisc is removed.
    qdisc: Option<Clsact>,
}

impl Attachment {
    /// Attaches `program`. It replaces a filter with the same identity, which a killed process has left.
    ///
    /// # Errors
    /// If the kernel refuses.
    pub fn new(
        program: &mut SchedClassifier,
        interface: &str,
        hook: TcAttachType,
        method: Method,
    ) -> Result<Self, AttachError> {
        let mut qdisc = None;
        if let Method::Filter(filter) = method {
            filter.detach(interface, hook);
            qdisc = Clsact::of(interface);
        }
        Ok(Self { hook, method, link: attach(program, interface, hook, method)?, qdisc })
    }

    /// Lets the qdisc of a filter outlast this attachment. While Linux adds or removes a qdisc, the interface can lose packets.
    pub fn keep_qdisc(&mut self) {
        mem::forget(self.qdisc.take());
    }

    /// Attaches `program` again if it is gone, and returns whether it was. `interface` is the current name of the same interface.
    ///
    /// # Errors
    /// If the program is gone, and the kernel refuses it now.
    pub fn restore(&mut self, program: &mut SchedClassifier, interface: &str) -> Result<bool, AttachError> {
        let link = match attach(program, interface, self.hook, self.method) {
            Err(AttachError::Refused(error)) if os_error(&error) == Some(EEXIST) => return Ok(false),
            attached => attached?,
        };
        let old = mem::replace(&mut self.link, link);
        if let Method::Filter(_) = self.method {
            // It owns nothing. Dropping it would remove the new filter, which has the same handle.
            mem::forget(old);
        }
        Ok(true)
    }
}

fn attach(
    program: &mut SchedClassifier,
    interface: &str,
    hook: TcAttachType,
    method: Method,
) -> Result<SchedClassifierLink, AttachError> {
    let index = if_nametoindex(interface).map_err(|errno| ProgramError::IOError(errno.into()))?;
    let target = match method {
        Method::FirstLink => TcAttach::Tcx { attach_type: hook, order: LinkOrder::first() },
        Method::LastLink => TcAttach::Tcx { attach_type: hook, order: LinkOrder::last() },
        Method::Filter(filter) => {
            clsact::add(index);
            let options = NlOptions { priority: filter.priority, handle: filter.handle(), classid: None };
            TcAttach::Netlink { parent: hook.into(), options }
        }
    };
    let id = program.attach(index, target)?;
    let link = program.take_link(id)?;
    // The qdisc `ingress` accepts an egress filter, but puts it on the ingress hook.
    if let Method::Filter(filter) = method
        && hook == TcAttachType::Egress
        && filter.detach(interface, TcAttachType::Ingress)
    {
        return Err(AttachError::IngressQdisc);
    }
    Ok(link)
}

fn os_error(error: &ProgramError) -> Option<i32> {
    match error {
        ProgramError::SyscallError(call) => call.io_error.raw_os_error(),
        ProgramError::TcError(TcError::NetlinkError(error)) => error.raw_os_error(),
        _ => None,
    }
}
