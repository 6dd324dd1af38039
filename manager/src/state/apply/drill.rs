//! Applies drill changes. Only one drill runs at a time, and the last few of each kind are kept. Pure.

use std::sync::Arc;

use skep_proto::drill::{Drill, MAX_REPORT_BYTES};
use skep_proto::ids::DrillId;

use super::check_version;
use crate::state::{ApplyError, DRILLS_KEPT, State};

impl State {
    pub(super) fn put_drill(&mut self, drill: &Arc<Drill>) -> Result<(), ApplyError> {
        let old = self.drills.get(&drill.id).cloned();
        let object = || format!("drill {}", drill.id);
        check_version(object, drill.version, old.as_ref().map(|old| old.version))?;
        let set_once = |what| ApplyError::SetOnce {
            object: object(),
            what,
        };
        match &old {
            Some(old) => {
                let as_before = Drill {
                    version: old.version,
                    obeyed: old.obeyed.clone(),
                    end: old.end.clone(),
                    ..Drill::clone(drill)
                };
                if as_before != **old {
                    return Err(set_once("the definition"));
                }
                if old.end.is_some() && drill.end != old.end {
                    return Err(set_once("the result"));
                }
                if old.undone() && drill.obeyed != old.obeyed {
                    return Err(set_once("the node's acknowledgement"));
                }
            }
            None => self.check_no_other_drill(drill)?,
        }
        let report = drill.end.as_ref().map_or(0, |end| end.report.len());
        if report > MAX_REPORT_BYTES {
            return Err(ApplyError::TooLong {
                object: format!("the report of {}", object()),
                bytes: report,
                most: MAX_REPORT_BYTES,
            });
        }
        let mut new = Drill::clone(drill);
        new.version = self.meta.index;
        self.drills.insert(new.id, Arc::new(new));
        self.forget_drills(drill);
        Ok(())
    }

    /// Checks that no other drill is active: concurrent drills would invalidate each other's results.
    fn check_no_other_drill(&self, drill: &Drill) -> Result<(), ApplyError> {
        if self.nodes.get(&drill.node).is_none() {
            return Err(ApplyError::Missing {
                object: format!("node {}", drill.node),
            });
        }
        match self.drill_before(self.meta.time.max(drill.begun_at)) {
            Some(other) => Err(ApplyError::Drilled {
                kind: other.kind,
                target: other.target.clone(),
                by: other.by.clone(),
            }),
            None => Ok(()),
        }
    }

    /// Prunes old drills per kind, so that many of one kind do not evict those of another.
    fn forget_drills(&mut self, new: &Drill) {
        let kind = |it: &Drill| it.kind.name(it.lasts);
        let mut own: Vec<_> = self
            .drills
            .values()
            .filter(|it| kind(it) == kind(new))
            .collect();
        own.sort_by_key(|it| (it.begun_at, it.id));
        let spare = own.len().saturating_sub(DRILLS_KEPT);
        let oldest: Vec<DrillId> = own.iter().take(spare).map(|it| it.id).collect();
        for id in oldest {
            self.drills.remove(&id);
        }
    }
}
