//! Makes and updates the services of a stack, each after those that it depends on.
//!
//! Tasks are replaced for three reasons: the files say something else, an image's tag does, or a secret or config has another
//! content. None of them passes a `depends_on`.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::{StreamExt, TryStreamExt, stream};
use skep_deploy::rollout::End;
use skep_deploy::stack::{FileStep, Plan, ServicePresent, Step};
use skep_proto::rollout::RequestKind;
use skep_proto::wire::v1;

use super::cluster::{self, Run};
use super::wait::{Waiting, Watched};
use super::{origin, stored};
use crate::args::stack::OriginArgs;
use crate::commands::client::Client;
use crate::commands::service;
use crate::output;

/// Services that are looked at at once: a manager may have to ask a registry for each.
pub const AT_ONCE: usize = 8;
/// What a new service begins with.
const FIRST_REVISION: u64 = 1;

/// What is to be done to services.
pub struct Ordered<'a> {
    /// The cluster, and how to wait for it.
    pub waiting: &'a Waiting<'a>,
    /// Its services stand behind those that they depend on.
    pub plan: &'a Plan,
    /// Where images come from.
    pub origin: &'a OriginArgs,
    /// Secrets and configs that got another content, which [`Plan::in_turn`] have not yet.
    pub renewed: &'a [FileStep],
    /// Names of the services that use them.
    pub rotated: &'a BTreeSet<String>,
}

impl Ordered<'_> {
    /// Does it. Gives the services that were changed, by name.
    ///
    /// # Errors
    /// An [`End`], where something is refused or what others depend on does not come: those stay as they are.
    pub async fn apply_all(&self) -> anyhow::Result<BTreeMap<String, Watched>> {
        let (client, before) = (self.waiting.client, under_way(self.plan));
        let (moved, mut held) = (self.moved().await?, self.plan.in_turn());
        let mut changed = BTreeMap::new();
        for step in &self.plan.services {
            let name = &step.wanted.spec.name;
            let (moved, rotated) = (moved.contains(name), self.rotated.contains(name));
            if step.same && !moved && !rotated {
                continue;
            }
            for needed in self.plan.needed_by(name) {
                if let Some(there) = changed.get(&needed.service).or(before.get(&needed.service)) {
                    self.waiting.until(there, needed.condition).await?;
                }
            }
            let Some(mut watched) = before.get(name).filter(|_| step.same).cloned() else {
                changed.insert(name.clone(), self.apply(step).await?);
                continue;
            };
            // A new image does not begin with the old content.
            let run = if rotated { Run::Change } else { Run::Look };
            if moved
                && let Some((_, answer)) =
                    looked_up(client, self.plan, step, self.origin, run).await?
            {
                self.waiting.board.said("Updating", "service", name)?;
                watched.revision = answer.revision;
            }
            if rotated && held.contains(&watched.id) {
                held.retain(|id| *id != watched.id);
                for file in self.renewed {
                    stored::renew(client, file, &held).await?;
                }
                let now = service::read(client, &watched.id.to_string()).await?;
                watched.revision = watched.revision.max(now.asked_for_last());
            }
            watched.kind = RequestKind::Change;
            changed.insert(name.clone(), watched);
        }
        Ok(changed)
    }

    /// Names of the services that are as their files say, while their image's tag means something else or they lack a login.
    async fn moved(&self) -> anyhow::Result<BTreeSet<String>> {
        let client = self.waiting.client;
        let same = self.plan.services.iter().filter(|step| step.same);
        let looks = same.map(|step| looked_up(client, self.plan, step, self.origin, Run::Try));
        let found: Vec<_> = stream::iter(looks).buffered(AT_ONCE).try_collect().await?;
        let moved = found
            .into_iter()
            .flatten()
            .filter(|(_, answer)| !answer.unchanged);
        Ok(moved
            .map(|(present, _)| present.spec.name.clone())
            .collect())
    }

    /// Makes a service, or makes it what its files say.
    async fn apply(&self, step: &Step) -> anyhow::Result<Watched> {
        let Waiting { client, board, .. } = *self.waiting;
        let name = step.wanted.spec.name.clone();
        let spec = self.plan.bind(&step.wanted, step.present.as_ref());
        let mut spec = spec.ok_or_else(|| {
            End::Refused(format!(
                "service {name}: a network, secret or config is missing"
            ))
        })?;
        let wrong = |error: anyhow::Error| match error.downcast::<End>() {
            Ok(End::Refused(why)) => {
                End::Refused(format!("{}: {name}: {why}", step.wanted.at)).into()
            }
            Ok(end) => end.into(),
            Err(error) => error.context(format!("service {name}")),
        };
        origin::follow_tag(self.origin, step, &mut spec);
        let origin = origin::of(self.origin, &spec)?;
        let made = match &step.present {
            None => {
                board.said("Creating", "service", &name)?;
                let id = cluster::create_service(client, &spec, origin).await;
                id.map(|id| (id, FIRST_REVISION))
            }
            Some(present) => {
                board.said("Updating", "service", &name)?;
                let answer =
                    cluster::update_service(client, present, &spec, origin, Run::Change).await;
                answer.map(|answer| (present.id, answer.revision))
            }
        };
        let (id, revision) = made.map_err(wrong)?;
        Ok(Watched {
            name,
            id,
            revision,
            kind: RequestKind::Change,
        })
    }
}

/// The services of the files that are there, by name.
pub fn under_way(plan: &Plan) -> BTreeMap<String, Watched> {
    let there = plan
        .services
        .iter()
        .filter_map(|step| step.present.as_ref());
    let watched = there.map(|there| Watched {
        name: there.spec.name.clone(),
        id: there.id,
        revision: there.revision,
        kind: RequestKind::Repeat,
    });
    watched.map(|it| (it.name.clone(), it)).collect()
}

/// What a manager says to a service that is as its files say; nothing where it is not to be looked at. A registry that
/// does not answer changes nothing.
///
/// # Errors
/// When no manager answers, or the service was changed meanwhile.
pub async fn looked_up<'a>(
    client: &Client,
    plan: &Plan,
    step: &'a Step,
    args: &OriginArgs,
    run: Run,
) -> anyhow::Result<Option<(&'a ServicePresent, v1::UpdateServiceAnswer)>> {
    let bound = plan.bind(&step.wanted, step.present.as_ref());
    let (Some(present), Some(mut spec)) = (&step.present, bound) else {
        return Ok(None);
    };
    if !origin::looks_again(args, step) {
        return Ok(None);
    }
    origin::follow_tag(args, step, &mut spec);
    let origin = origin::of(args, &spec)?;
    match cluster::update_service(client, present, &spec, origin, run).await {
        Ok(answer) => Ok(Some((present, answer))),
        Err(error) => match error.downcast::<End>() {
            Ok(End::Refused(why)) => {
                let name = &spec.name;
                output::notice(&format!("Warning: service {name} stays as it is: {why}"));
                Ok(None)
            }
            Ok(end) => Err(end.into()),
            Err(error) => Err(error),
        },
    }
}
