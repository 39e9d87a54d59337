//! Keeps the brokers' access rules for hosts.

use std::sync::Arc;

use kafka_protocol::messages::{DescribeAclsRequest, DescribeAclsResponse};
use parking_lot::Mutex;
use stream::hosts::HostRules;

use crate::cluster::Cluster;
use crate::{BoxError, codes};

/// The version in which the node asks for rules.
const DESCRIBE_ACLS: i16 = 2;
/// Numbers of Kafka in a filter of rules.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
pub(crate) const HIDDEN: &str = "the brokers do not report their access rules, \
     so the node cannot apply those for hosts; it needs `Describe` on the cluster, \
     and an authorizer that lists rules";

/// The last rules that a broker has told.
#[derive(Default)]
pub(crate) struct Rules(Mutex<Known>);

#[derive(Default)]
struct Known {
    rules: Option<Arc<HostRules>>,
    are_hidden: bool,
}

impl Rules {
    /// Returns the rules.
    ///
    /// # Errors
    /// Before the first answer of a broker.
    pub(crate) fn current(&self) -> Result<Arc<HostRules>, BoxError> {
        Ok(self.0.lock().rules.clone().ok_or("no broker has accepted this node yet")?)
    }

    /// Returns whether the brokers refuse to tell their rules.
    pub(crate) fn are_hidden(&self) -> bool {
        self.0.lock().are_hidden
    }

    /// Asks for the rules of all topics. The known ones stay if that fails.
    pub(crate) async fn refresh(&self, cluster: &Cluster) -> Result<(), BoxError> {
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
        let mut known = self.0.lock();
        match answer.error_code {
            0 | codes::SECURITY_DISABLED => {
                *known = Known { rules: Some(Arc::new(HostRules::new(answer.resources))), are_hidden: false };
            }
            // An authorizer that keeps its rules elsewhere, such as Apache Ranger's, throws an exception that has no code.
            codes::CLUSTER_REFUSED | codes::UNKNOWN => {
                known.rules.get_or_insert_default();
                if !std::mem::replace(&mut known.are_hidden, true) {
                    tracing::warn!("{HIDDEN}");
                }
            }
            error => codes::check(error)?,
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_served_if_the_authorizer_lists_no_rules() {
        const TIMED_OUT: i16 = 7;
        for (code, is_served) in [(codes::CLUSTER_REFUSED, true), (codes::UNKNOWN, true), (TIMED_OUT, false)]
        {
            let rules = Rules::default();
            let learned = rules.learn(DescribeAclsResponse::default().with_error_code(code));
            assert_eq!(
                [learned.is_ok(), rules.current().is_ok(), rules.are_hidden()],
                [is_served; 3],
                "{code}"
            );
        }
    }
}
