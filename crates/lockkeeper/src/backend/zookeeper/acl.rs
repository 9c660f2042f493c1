//! Chooses the ACL of new nodes. ZooKeeper does not inherit ACLs, so each node that a keeper creates needs its own.

use zookeeper_client::{Acl, AuthId, Client, Error as DriverError, Permission};

use super::error::{DriverResult, if_present};
use super::members::ZooKeeperEnsemble;
use super::node::or_slash;
use crate::base::SETUP_TARGET;

/// A copy of the root's ACL.
///
/// If the root does not exist yet, new nodes belong to the logged-in user. Without a login, they get the ACL of the
/// root's nearest ancestor, which may admit this client by its address or certificate.
pub(super) async fn of_new_nodes(client: &Client, ensemble: &ZooKeeperEnsemble) -> DriverResult<Vec<Acl>> {
    let config = &ensemble.config;
    let has_login = config.options.login.user.is_some() || config.options.credentials.is_some();
    let own = Acl::new(Permission::ALL, AuthId::authed());

    match if_present(client.get_acl(or_slash(&config.root)).await)? {
        Some((mut acl, _)) => {
            // To a user without the ADMIN permission, the server shows `x` in place of each password hash. A copy of
            // such an entry matches no user, and could lock this one out.
            if has_login
                && acl
                    .iter()
                    .any(|entry| entry.scheme() == "digest" && entry.id().ends_with(":x"))
            {
                acl.push(own);
            }
            Ok(acl)
        }
        None if has_login => Ok(vec![own]),
        None => match of_nearest_ancestor(client, &config.root).await? {
            Some(acl) if lets_creators_lock(&acl) => Ok(acl),
            _ => {
                ensemble.open_root_warning.call_once(|| {
                    tracing::warn!(
                        target: SETUP_TARGET,
                        path = config.root,
                        "this path would be created open to everybody; create it with an ACL that grants cdrwa"
                    );
                });
                Ok(vec![Acl::new(Permission::ALL, AuthId::anyone())])
            }
        },
    }
}

/// Returns `None` if this client may not read that ACL.
async fn of_nearest_ancestor(client: &Client, path: &str) -> DriverResult<Option<Vec<Acl>>> {
    for (end, _) in path.rmatch_indices('/') {
        match client.get_acl(or_slash(&path[..end])).await {
            Ok((acl, _)) => return Ok(Some(acl)),
            Err(DriverError::NoNode) => {}
            Err(DriverError::NoAuth) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(None)
}

/// Whether each client without a login that may create a node under this ACL may also read, write and delete.
///
/// A client cannot tell which entries match it. But it creates the root only if one of these does.
fn lets_creators_lock(acl: &[Acl]) -> bool {
    let needed = Permission::READ | Permission::WRITE | Permission::DELETE;
    let common = of_everybody(acl);
    acl.iter()
        .filter(|entry| !matches!(entry.scheme(), "digest" | "sasl") && entry.permission().has(Permission::CREATE))
        .all(|entry| (entry.permission() | common).has(needed))
}

/// Whether the ACL lets everybody change locks.
pub(super) fn is_open(acl: &[Acl]) -> bool {
    !Permission::READ.has(of_everybody(acl))
}

fn of_everybody(acl: &[Acl]) -> Permission {
    let entries = acl.iter().filter(|entry| entry.scheme() == "world");
    entries.fold(Permission::NONE, |granted, entry| granted | entry.permission())
}
