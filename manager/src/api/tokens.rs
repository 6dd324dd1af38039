//! RPC handlers for access tokens.

use std::sync::Arc;
use std::time::Duration;

use skep_proto::channel::root_digest;
use skep_proto::ids::TokenId;
use skep_proto::level::Feature;
use skep_proto::time::WallTime;
use skep_proto::token::{DeployScope, StoredToken, Token, TokenRole, TokenSpec};
use skep_proto::wire::{self, WireError, WireId};
use skep_proto::{image, validate};
use tonic::{Request, Response, Status};

use super::{Control, require, retry_on_conflict};
use crate::access::validate_grant;
use crate::actor;
use crate::rpc::{errors, resolve};
use crate::state::stacks::{Grant, StackRecord};
use crate::state::{Answer, Change};

/// Minimum lifetime of a token: anything shorter is a mistake.
const MIN_LIFETIME: Duration = Duration::from_secs(1);

fn known<T>(read: Result<T, WireError>) -> Result<T, Status> {
    read.map_err(|error| errors::malformed(&error))
}

#[tonic::async_trait]
impl wire::tokens_server::Tokens for Control {
    async fn create_token(
        &self,
        request: Request<wire::CreateTokenRequest>,
    ) -> Result<Response<wire::CreateTokenAnswer>, Status> {
        let message = request.into_inner();
        let request = known(wire::request_id(&message.request))?;
        let id: TokenId = known(wire::id(&message.id, "id"))?;
        let digest: image::Digest = known(wire::digest(&message.digest, "digest"))?;
        let spec: TokenSpec = known(wire::message(message.spec, "spec"))?;
        let grant = Grant {
            stacks: message.stacks,
            allowed: message.allowed,
        };
        let grant =
            Some(grant).filter(|grant| !(grant.stacks.is_empty() && grant.allowed.is_empty()));
        match &grant {
            Some(grant) => check_stack_token(&spec, grant)?,
            None => validate::token(&spec).map_err(|error| errors::invalid(&error))?,
        }
        let state = self.read().await?;
        let cluster = self.cluster(&state)?;
        let expires = ends(message.lasts_ms)?;
        if state.answered(request).is_none() {
            if message.failure_logs {
                check_failure_logs(&spec)?;
            }
            let token = Token {
                id,
                version: 0,
                created: WallTime::now(),
                by: actor::current_actor(),
                expires,
                spec,
            };
            let stored = Arc::new(StoredToken { token, digest });
            let mut changes = vec![Change::PutToken(stored)];
            if message.failure_logs {
                changes.push(Change::AllowFailureLogs(id));
            }
            if let Some(grant) = grant {
                changes.push(StackRecord::Grant(id, Arc::new(grant)).into_change());
            }
            self.commit(request, Answer::Done, changes).await?;
        }
        let made = self.store.stale().token(id).cloned();
        let made = made.ok_or_else(|| {
            Status::unavailable("the token is not known on this manager yet; try again")
        })?;
        let managers = state.nodes().filter_map(|it| it.manager.as_ref());
        Ok(Response::new(wire::CreateTokenAnswer {
            root_digest: root_digest(&cluster.authority.certificate).to_vec(),
            expires_ms: made.token.expires.map(WallTime::unix_millis),
            managers: managers.map(|it| it.address.to_string()).collect(),
        }))
    }

    async fn list_tokens(
        &self,
        _: Request<wire::ListTokensRequest>,
    ) -> Result<Response<wire::ListTokensAnswer>, Status> {
        let state = self.read().await?;
        let tokens = state.tokens().map(|it| wire::Token::from(&it.token));
        let ids = state.tokens().map(|stored| stored.token.id);
        let readers = ids.filter(|id| state.reads_failure_logs(*id));
        let grants = state.grants().map(|(id, grant)| wire::StackToken {
            id: id.to_bytes(),
            stacks: grant.stacks.clone(),
            allowed: grant.allowed.clone(),
        });
        Ok(Response::new(wire::ListTokensAnswer {
            tokens: tokens.collect(),
            stack_tokens: grants.collect(),
            failure_log_tokens: readers.map(|id| id.to_bytes()).collect(),
            suspended: state.suspended_tokens().map(|id| id.to_bytes()).collect(),
        }))
    }

    async fn get_token(
        &self,
        request: Request<wire::GetTokenRequest>,
    ) -> Result<Response<wire::Token>, Status> {
        let state = self.read().await?;
        let found = resolve::token(&state, &request.into_inner().reference)?;
        Ok(Response::new(wire::Token::from(&found.token)))
    }

    async fn remove_token(
        &self,
        request: Request<wire::RemoveTokenRequest>,
    ) -> Result<Response<wire::RemoveTokenAnswer>, Status> {
        let message = request.into_inner();
        let request = known(wire::request_id(&message.request))?;
        let state = self.read().await?;
        if state.answered(request).is_some() {
            return Ok(Response::new(wire::RemoveTokenAnswer::default()));
        }
        let found = resolve::token(&state, &message.reference)?;
        let (token, version) = (found.token.id, found.token.version);
        let changes = vec![Change::DeleteToken { token, version }];
        self.commit(request, Answer::Done, changes).await?;
        let id = token.to_bytes();
        Ok(Response::new(wire::RemoveTokenAnswer { id }))
    }

    async fn readmit_token(
        &self,
        request: Request<wire::ReadmitTokenRequest>,
    ) -> Result<Response<wire::ReadmitTokenResponse>, Status> {
        let message = request.into_inner();
        let request = known(wire::request_id(&message.request))?;
        let state = self.read().await?;
        let id = resolve::token(&state, &message.reference)?.token.id;
        // Only a cluster at the level of `Feature::SuspendedTokens` has such a token.
        if state.is_suspended(id) {
            let changes = vec![Change::SetSuspended(id, false)];
            self.commit(request, Answer::Done, changes).await?;
        }
        Ok(Response::new(wire::ReadmitTokenResponse::default()))
    }

    async fn update_token(
        &self,
        request: Request<wire::UpdateTokenRequest>,
    ) -> Result<Response<wire::Token>, Status> {
        let updated = retry_on_conflict(|| self.change_token(request.get_ref())).await?;
        Ok(Response::new(wire::Token::from(&updated)))
    }
}

impl Control {
    async fn change_token(&self, message: &wire::UpdateTokenRequest) -> Result<Token, Status> {
        let request = known(wire::request_id(&message.request))?;
        let state = self.read().await?;
        require(&state, Feature::TokenUpdates)?;
        let found = resolve::token(&state, &message.reference)?;
        let mut stored = StoredToken::clone(&found);
        if state.answered(request).is_some() {
            return Ok(stored.token);
        }

        if message.renews {
            stored.token.expires = ends(message.lasts_ms)?;
        }
        let token = stored.token.clone();
        let grant = changed_grant(state.grant(token.id).map(Arc::as_ref), message)?;
        let rights = grant.map(|grant| StackRecord::Grant(token.id, Arc::new(grant)).into_change());
        // The token's version also keeps two updates from overwriting each other's rights.
        let mut changes = vec![Change::PutToken(Arc::new(stored))];
        changes.extend(rights);
        self.commit(request, Answer::Done, changes).await?;
        Ok(token)
    }
}

/// Returns the rights of a stack token after an update, if that names any.
fn changed_grant(
    old: Option<&Grant>,
    message: &wire::UpdateTokenRequest,
) -> Result<Option<Grant>, Status> {
    if message.allowed.is_empty() && message.disallowed.is_empty() {
        return Ok(None);
    }
    let no_stack =
        || Status::invalid_argument("--allow and --allow-rm apply only to a stack token");
    let mut grant = old.ok_or_else(no_stack)?.clone();

    // A misspelt entry would leave the right in force.
    if let Some(entry) = message
        .disallowed
        .iter()
        .find(|entry| !grant.allowed.contains(entry))
    {
        return Err(Status::invalid_argument(format!(
            "--allow-rm {entry}: the token has no such entry; it has: {}",
            grant.allowed.join(", ")
        )));
    }
    grant
        .allowed
        .retain(|entry| !message.disallowed.contains(entry) && !message.allowed.contains(entry));
    grant.allowed.extend(message.allowed.iter().cloned());
    validate_grant(&grant)?;
    Ok(Some(grant))
}

fn check_stack_token(spec: &TokenSpec, grant: &Grant) -> Result<(), Status> {
    validate::name("NAME", &spec.name).map_err(|error| errors::invalid(&error))?;
    if spec.role != TokenRole::Deploy(DeployScope::default()) {
        return Err(Status::invalid_argument(
            "--stack cannot be combined with another role",
        ));
    }
    validate_grant(grant)
}

fn check_failure_logs(spec: &TokenSpec) -> Result<(), Status> {
    if !matches!(spec.role, TokenRole::Deploy(_)) {
        return Err(Status::invalid_argument(
            "--failure-logs applies only to a deploy token; the other roles read all logs",
        ));
    }
    Ok(())
}

/// Returns the expiry time of a token with this lifetime.
fn ends(duration_ms: Option<u64>) -> Result<Option<WallTime>, Status> {
    let Some(lasts) = duration_ms else {
        return Ok(None);
    };
    if Duration::from_millis(lasts) < MIN_LIFETIME {
        return Err(Status::invalid_argument(format!(
            "--expires: a token must be valid for at least {MIN_LIFETIME:?}"
        )));
    }
    let ends = WallTime::now().unix_millis().saturating_add(lasts);
    Ok(Some(WallTime::from_unix_millis(ends)))
}
