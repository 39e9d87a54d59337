//! Keeps the brokers' access rules for hosts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use kafka_protocol::messages::DescribeAclsRequest;
use stream::hosts::HostRules;

use crate::cluster::{Cluster, lock};
use crate::{BoxError, codes};

/// The version in which the node asks for rules.
const DESCRIBE_ACLS: i16 = 2;
/// Numbers of Kafka in a filter of rules.
const ANY: i8 = 1;
const TOPIC: i8 = 2;
pub(crate) const HIDDEN: &str = "the node may not see Kafka's access rules, so it cannot apply those for hosts; allow its user `Describe` on the cluster";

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
        Ok(lock(&self.0).rules.clone().ok_or("no broker has accepted this node yet")?)
    }

    /// Returns whether the brokers refuse to tell their rules.
    pub(crate) fn are_hidden(&self) -> bool {
        lock(&self.0).are_hidden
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
        let answer = cluster.ask_any(DESCRIBE_ACLS, &request, Duration::ZERO).await?;
        let mut known = lock(&self.0);
        match answer.error_code {
            0 | codes::SECURITY_DISABLED => {
                *known = Known { rules: Some(Arc::new(HostRules::new(answer.resources))), are_hidden: false };
            }
            codes::CLUSTER_REFUSED => {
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
