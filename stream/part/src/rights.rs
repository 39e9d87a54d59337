//! Keeps the brokers' access rules for hosts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use parking_lot::Mutex;
use stream::hosts::HostRules;
use tokio::time::Instant;

use crate::cluster::Cluster;
use crate::{BoxError, codes};

/// The version in which the node asks for rules.
const DESCRIBE_ACLS: i16 = 2;
/// Numbers of Kafka in a filter of rules.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
/// Maximum age of listed rules that cannot be refreshed. Clients may still reach the brokers, for example if only the node's login fails.
const MAX_AGE: Duration = Duration::from_secs(60);
/// The fault while the brokers refuse to list their rules.
pub(crate) const HIDDEN: &str = "the node refuses to read and write topics, because it cannot list the brokers' ACLs for hosts; \
     allow its user `Describe` on the cluster, or set `ignore_host_acls = true` in [kafka]";

/// The rules that the node applies to its clients.
pub(crate) struct Rules {
    /// `None` until a broker has accepted the node, and after the rules have expired.
    known: Mutex<Option<Known>>,
    /// The value of `ignore_host_acls`.
    are_ignored: AtomicBool,
}

struct Known {
    rules: Arc<HostRules>,
    /// When the rules were last confirmed. `None` if they do not expire: the cluster has no authorizer, or they refuse everything.
    confirmed: Option<Instant>,
}

impl Rules {
    pub(crate) fn new(are_ignored: bool) -> Self {
        Self { known: Mutex::default(), are_ignored: AtomicBool::new(are_ignored) }
    }

    /// Sets whether the node ignores the rules, from the next refresh on.
    pub(crate) fn set_ignored(&self, are_ignored: bool) {
        self.are_ignored.store(are_ignored, Ordering::Relaxed);
    }

    /// Returns the rules.
    ///
    /// # Errors
    /// Before the first answer of a broker, and after the rules have expired.
    pub(crate) fn current(&self) -> Result<Arc<HostRules>, BoxError> {
        let known = self.known.lock();
        let known = known.as_ref().ok_or("no broker has accepted this node and listed its ACLs")?;
        Ok(Arc::clone(&known.rules))
    }

    /// Returns the fault if the brokers refuse to list their rules.
    pub(crate) fn fault(&self) -> Option<String> {
        self.are_hidden().then(|| HIDDEN.to_owned())
    }

    fn are_hidden(&self) -> bool {
        self.known.lock().as_ref().is_some_and(|known| known.rules.are_hidden())
    }

    fn have_expiry(&self) -> bool {
        self.known.lock().as_ref().is_some_and(|known| known.confirmed.is_some())
    }

    /// Forgets the rules if they are older than [`MAX_AGE`]. Call it after a refresh has failed.
    pub(crate) fn expire(&self) {
        if self.are_ignored.load(Ordering::Relaxed) {
            return;
        }
        self.known.lock().take_if(|known| known.confirmed.is_some_and(|time| time.elapsed() > MAX_AGE));
    }

    /// Asks for the rules of all topics, unless they are ignored. Call it only after a broker has accepted the node's login.
    pub(crate) async fn refresh(&self, cluster: &Cluster) -> Result<(), BoxError> {
        if self.are_ignored.load(Ordering::Relaxed) {
            *self.known.lock() = Some(Known { rules: Arc::default(), confirmed: Some(Instant::now()) });
            return Ok(());
        }
        let request = DescribeAclsRequest::default()
            .with_resource_type_filter(TOPIC)
            .with_resource_name_filter(None)
            .with_pattern_type_filter(ANY)
            .with_principal_filter(None)
            .with_host_filter(None)
            .with_operation(ANY)
            .with_permission_type(ANY);
        self.learn(cluster.ask_any(DESCRIBE_ACLS, &request).await?)
    }

    fn learn(&self, answer: DescribeAclsResponse) -> Result<(), BoxError> {
        let (rules, confirmed) = match answer.error_code {
            0 => (HostRules::new(answer.resources), Some(Instant::now())),
            codes::SECURITY_DISABLED => (HostRules::default(), None),
            // Any internal error of a broker has this code, so it does not end a valid list before its time.
            codes::UNKNOWN if self.have_expiry() => return codes::check(codes::UNKNOWN),
            // An authorizer that keeps its rules elsewhere, such as Apache Ranger's, throws an exception that has no code.
            codes::CLUSTER_REFUSED | codes::UNKNOWN => {
                if !self.are_hidden() {
                    tracing::warn!("{HIDDEN}");
                }
                (HostRules::hidden(), None)
            }
            error => return codes::check(error),
        };
        *self.known.lock() = Some(Known { rules: Arc::new(rules), confirmed });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use stream::hosts::{Client, Operation};

    use super::*;

    fn learn(rules: &Rules, code: i16) -> Result<(), BoxError> {
        rules.learn(DescribeAclsResponse::default().with_error_code(code))
    }

    fn is_refused(rules: &Rules) -> bool {
        let client = Client { address: Ipv4Addr::LOCALHOST.into(), user: None };
        rules.current().unwrap().refuse(&client, Operation::Read, "clicks")
    }

    #[test]
    fn clients_are_refused_while_the_authorizer_lists_no_rules() {
        let rules = Rules::new(false);
        for (code, is_hidden) in [
            (codes::CLUSTER_REFUSED, true),
            (codes::SECURITY_DISABLED, false),
            (codes::UNKNOWN, true),
            (0, false),
            (codes::CLUSTER_REFUSED, true),
        ] {
            learn(&rules, code).unwrap();
            assert_eq!([is_refused(&rules), rules.fault().is_some()], [is_hidden; 2], "{code}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_internal_error_of_a_broker_ends_a_list_only_after_its_time() {
        let rules = Rules::new(false);
        learn(&rules, 0).unwrap();
        assert!(learn(&rules, codes::UNKNOWN).is_err());
        assert!(!is_refused(&rules));
        tokio::time::advance(2 * MAX_AGE).await;
        rules.expire();
        learn(&rules, codes::UNKNOWN).unwrap();
        assert!(is_refused(&rules));
    }

    #[test]
    fn a_timeout_is_no_list_of_rules() {
        const TIMED_OUT: i16 = 7;
        let rules = Rules::new(false);
        assert!(learn(&rules, TIMED_OUT).is_err());
        assert!(rules.current().is_err());
        assert_eq!(rules.fault(), None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_rules_that_an_authorizer_has_listed_expire() {
        for (code, are_ignored, expires) in
            [(0, false, true), (0, true, false), (codes::SECURITY_DISABLED, false, false)]
        {
            let rules = Rules::new(are_ignored);
            learn(&rules, code).unwrap();
            tokio::time::advance(MAX_AGE).await;
            rules.expire();
            assert!(!is_refused(&rules));
            tokio::time::advance(Duration::from_secs(1)).await;
            rules.expire();
            assert_eq!(rules.current().is_err(), expires, "{code}, {are_ignored}");
        }
    }
}
