//! The service Auth. Rights are in tokens, so it manages only the user and the role `root`.

use crate::access::root_password::{
    self, GRANTED_SETTING, REQUIRED_SETTING, ROLE_SETTING, ROOT, USER_SETTING,
};
use crate::access::{Access, Credential};
use crate::api::{AuthStatusResponse, AuthenticateResponse, Empty, HeaderResponse, UserRequest};
use crate::cluster::Cluster;
use crate::problem::Problem;
use crate::store::Store;
use crate::transport::Peer;

/// The answer to all other requests about users and roles.
pub(crate) const USE_TOKENS: Problem = Problem::Unimplemented(
    "create a token with `concoord key client NAME --write-keys PREFIX`, and use it as the \
     password; `concoord key revoke NAME` ends it",
);

pub(crate) enum RootChange {
    /// With its password.
    AddUser(String),
    /// With the new password.
    ChangePassword(String),
    DeleteUser,
    AddRole,
    DeleteRole,
    GrantRole,
    Enable,
    Disable,
}

/// Checks a password. The result is valid at all replicas, and for as long as the password is.
pub(crate) async fn authenticate(
    (access, cluster): (&Access, &Cluster),
    UserRequest { name, password }: UserRequest,
    peer: &Peer,
) -> Result<AuthenticateResponse, Problem> {
    let facts = cluster.await_facts().await?;
    let token = match password.parse::<concoord_auth::Token>() {
        Ok(token) => token.to_text().to_string(),
        Err(_) if !access.config.allows_anonymous => return Err(Problem::WrongPassword),
        Err(_) if !root_password::is_required(&facts) => {
            return Err(Problem::Precondition("authentication is not enabled"));
        }
        Err(_) if name != ROOT => return Err(Problem::WrongPassword),
        Err(_) => {
            root_password::proof(&facts, password, peer.ip).await.ok_or(Problem::WrongPassword)?
        }
    };
    match access.caller(Credential::Token(token.clone()), peer).await {
        Ok(_) => Ok(AuthenticateResponse { header: cluster.header(facts.revision), token }),
        Err(Problem::InvalidToken) => Err(Problem::WrongPassword),
        Err(problem) => Err(problem),
    }
}

pub(crate) async fn status(
    access: &Access,
    store: &Store,
    _: Empty,
) -> Result<AuthStatusResponse, Problem> {
    let facts = store.cluster.refresh().await?;
    let enabled = !access.config.allows_anonymous || root_password::is_required(&facts);
    Ok(AuthStatusResponse { header: store.header(facts.revision), enabled })
}

/// Carries out a change. `names` are the users and roles in its request.
pub(crate) async fn change_root(
    (access, store): (&Access, &Store),
    names: &[&str],
    change: RootChange,
) -> Result<HeaderResponse, Problem> {
    if !access.config.allows_anonymous || names.iter().any(|name| *name != ROOT) {
        return Err(USE_TOKENS);
    }
    if !store.caller.is_owner {
        return Err(Problem::DENIED);
    }
    // With this call, the replica has all changes that were made at others.
    store.call("info", Default::default()).await?;
    let facts = store.cluster.refresh().await?;
    let expect = |setting, exists: bool, text| {
        let is_right = facts.settings.contains_key(setting) == exists;
        is_right.then_some(()).ok_or(Problem::Precondition(text))
    };
    let (setting, value) = match change {
        RootChange::AddUser(password) | RootChange::ChangePassword(password)
            if password.is_empty() =>
        {
            return Err(Problem::WrongPassword);
        }
        RootChange::AddUser(password) => {
            expect(USER_SETTING, false, "user name already exists")?;
            (USER_SETTING, Some(root_password::setting(password).await?))
        }
        RootChange::ChangePassword(password) => {
            expect(USER_SETTING, true, "user name not found")?;
            (USER_SETTING, Some(root_password::setting(password).await?))
        }
        RootChange::AddRole => {
            expect(ROLE_SETTING, false, "role name already exists")?;
            (ROLE_SETTING, Some(String::new()))
        }
        RootChange::DeleteUser | RootChange::DeleteRole if root_password::is_required(&facts) => {
            return Err(Problem::Invalid("etcdserver: invalid auth management".into()));
        }
        RootChange::DeleteUser => {
            expect(USER_SETTING, true, "user name not found")?;
            store.configure(GRANTED_SETTING, None).await?;
            (USER_SETTING, None)
        }
        RootChange::DeleteRole => {
            expect(ROLE_SETTING, true, "role name not found")?;
            store.configure(GRANTED_SETTING, None).await?;
            (ROLE_SETTING, None)
        }
        RootChange::GrantRole => {
            expect(USER_SETTING, true, "user name not found")?;
            (GRANTED_SETTING, Some(String::new()))
        }
        RootChange::Enable => {
            expect(USER_SETTING, true, "root user does not exist")?;
            expect(GRANTED_SETTING, true, "root user does not have root role")?;
            (REQUIRED_SETTING, Some(String::new()))
        }
        RootChange::Disable => (REQUIRED_SETTING, None),
    };
    store.configure(setting, value.as_deref()).await?;
    access.check_again().await;
    Ok(HeaderResponse { header: store.header(facts.revision) })
}
