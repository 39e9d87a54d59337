//! `smartswitch token revoke --node`. The directory locks the node out, so the command also works in a fleet without an issuer.

use naming::NodeId;
use naming_directory_part::revocation::Enforcement;
use node_part::admin::{Admin, NodeNames, say};
use node_part::kind::Outcome;
use node_part::terminal::say_error;

use super::tokens::Listing;

/// Succeeds once the revocation is saved. With `strict`, it must also be in force.
pub(super) fn revoke(admin: &Admin, id_or_name: &str, force: bool, strict: bool) -> Outcome {
    // Only the issuer has a ledger. It also knows nodes that have never run, or were removed.
    let ledger: Option<Listing> = admin.get("/api/join/tokens", &[]).ok();
    let mut names = NodeNames::fetch(admin)?;
    ledger.iter().flat_map(Listing::names).for_each(|(node, name)| names.add(node, name));
    let node = names.resolve(id_or_name)?;
    let has_joined = ledger.as_ref().is_some_and(|ledger| ledger.has_node(node));
    if has_joined {
        admin.post::<()>("/api/join/revoke", &[("node", node.to_string())])?;
        say(format_args!("node {node} gets no further certificate"));
    }
    let query = [("node", node.to_string()), ("force", (force || has_joined).to_string())];
    let enforced = match admin.post("/api/directory/revoke-node", &query) {
        Ok(enforcement) => report(node, &enforcement),
        Err(error) => {
            let failure: Outcome = Err(format!("cannot lock node {node} out: {error}").into());
            if !has_joined {
                return failure;
            }
            // The issuer has saved the revocation, and renews no further certificate.
            failure
        }
    };
    match ledger.map(|ledger| ledger.valid_token_of(node)) {
        Some(Some(token)) => {
            say(format_args!("its token can still add new nodes; run `smartswitch token revoke {token}`"));
        }
        Some(None) => {}
        None => say(format_args!(
            "if its machine has a join token, revoke that too; if it has the CA's key, replace the CA"
        )),
    }
    match enforced {
        Err(error) if !strict => {
            say_error(format_args!("smartswitch: warning: {error}"));
            Ok(())
        }
        enforced => enforced,
    }
}

/// Prints where the revocation is in force. Fails if a running node still accepts the revoked one.
fn report(node: NodeId, enforcement: &Enforcement) -> Outcome {
    let Enforcement { pending, confirmed, behind, silent } = enforcement;
    if let Some(reason) = pending {
        let later =
            "This node has saved the revocation and keeps trying. `smartswitch status` shows it until then.";
        return Err(format!("node {node} is not locked out yet: {reason}. {later}").into());
    }
    let all = confirmed.len() + behind.len() + silent.len();
    say(format_args!("node {node} is locked out by {} of {all} nodes", confirmed.len()));
    for (nodes, state) in [
        (behind, "accepts it until it reaches the directory"),
        (silent, "does not answer; it learns of the revocation when it returns"),
    ] {
        nodes.iter().for_each(|other| say(format_args!("  node {other} {state}")));
    }
    say(format_args!("`smartswitch directory remove-node {node}` takes it off the list of nodes"));
    if behind.is_empty() {
        Ok(())
    } else {
        Err("the revocation is saved, but not in force on all running nodes yet; repeat the command to check again".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revocation_is_not_in_force_while_a_running_node_accepts_the_revoked_one() {
        let (one, none) = (|| vec!["2".to_owned()], Enforcement::default);
        let succeeds = |enforcement| report(NodeId::FIRST, &enforcement).is_ok();
        assert!(succeeds(Enforcement { silent: one(), ..none() }));
        assert!(!succeeds(Enforcement { behind: one(), ..none() }));
        let error = report(NodeId::FIRST, &Enforcement { behind: one(), ..none() }).unwrap_err();
        assert!(error.to_string().contains("is saved"), "{error}");
    }
}
