//! The labels of a service, and the typed options in them. Pure.

use std::collections::{BTreeMap, btree_map};
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::sync::{Arc, OnceLock};

use super::placement::SPARE_IMAGE;
use super::{
    BackupOptions, JobOptions, PlacementOptions, RoutingOptions, StandbyOptions, VolumeLoss,
    VolumeWriters,
};

type Labels = BTreeMap<String, String>;

/// The options of a service. An invalid label counts as none.
#[derive(Clone, Debug)]
pub struct ServiceOptions {
    /// What happens when the node with a task's volume is lost; by default, what the cluster says.
    pub on_volume_loss: Option<VolumeLoss>,
    /// Who may write to its volumes.
    pub volume_writers: Option<VolumeWriters>,
    /// Whether a second node keeps its volumes, and how.
    pub standby: Option<StandbyOptions>,
    /// Whether a second node keeps its image.
    pub has_spare_image: bool,
    /// Where its tasks go.
    pub placement: PlacementOptions,
    /// Its routes, and how the tasks behind them are replaced.
    pub routing: RoutingOptions,
    /// Its backups and restore drills.
    pub backup: BackupOptions,
    /// It counts only for a job, so others ask [`crate::spec::ServiceSpec::scheduled_job`].
    pub(crate) job: Option<JobOptions>,
}

impl ServiceOptions {
    fn parse(labels: &Labels) -> Self {
        Self {
            on_volume_loss: VolumeLoss::parse(labels),
            volume_writers: VolumeWriters::parse(labels),
            standby: StandbyOptions::parse(labels),
            has_spare_image: SPARE_IMAGE.value(labels) != Some("none"),
            placement: PlacementOptions::parse(labels),
            routing: RoutingOptions::parse(labels),
            backup: BackupOptions::parse(labels),
            job: JobOptions::parse(labels),
        }
    }
}

/// The labels of a service, as a map that also has their options.
///
/// The map is what users, Docker's clients and the disk see, so it keeps their spelling and their invalid values. The
/// options are parsed at their first use, shared by all clones, and dropped by any change, so the two never disagree.
#[derive(Clone, Default)]
pub struct ServiceLabels(Arc<Shared>);

#[derive(Clone, Default)]
struct Shared {
    labels: Labels,
    options: OnceLock<Arc<ServiceOptions>>,
}

impl ServiceLabels {
    /// Returns the options that the labels set.
    pub fn options(&self) -> &ServiceOptions {
        let Shared { labels, options } = &*self.0;
        options.get_or_init(|| Arc::new(ServiceOptions::parse(labels)))
    }

    /// Returns a copy as a plain map.
    pub fn to_map(&self) -> Labels {
        self.0.labels.clone()
    }
}

impl Deref for ServiceLabels {
    type Target = Labels;

    fn deref(&self) -> &Labels {
        &self.0.labels
    }
}

impl DerefMut for ServiceLabels {
    fn deref_mut(&mut self) -> &mut Labels {
        let shared = Arc::make_mut(&mut self.0);
        shared.options.take();
        &mut shared.labels
    }
}

impl From<Labels> for ServiceLabels {
    fn from(labels: Labels) -> Self {
        Self(Arc::new(Shared {
            labels,
            options: OnceLock::new(),
        }))
    }
}

impl FromIterator<(String, String)> for ServiceLabels {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(labels: I) -> Self {
        Labels::from_iter(labels).into()
    }
}

impl<'a> IntoIterator for &'a ServiceLabels {
    type Item = (&'a String, &'a String);
    type IntoIter = btree_map::Iter<'a, String, String>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl PartialEq for ServiceLabels {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || **self == **other
    }
}

impl Eq for ServiceLabels {}

impl fmt::Debug for ServiceLabels {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.labels.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::option::ON_VOLUME_LOSS;

    fn with_loss(value: &str) -> ServiceLabels {
        ServiceLabels::from_iter([(ON_VOLUME_LOSS.label.to_owned(), value.to_owned())])
    }

    #[test]
    fn the_options_follow_each_change_and_leave_the_clones_alone() {
        let original = with_loss("wait");
        let mut changed = original.clone();
        assert!(std::ptr::eq(original.options(), changed.options()));

        changed.insert(ON_VOLUME_LOSS.label.to_owned(), "empty".to_owned());
        assert_eq!(changed.options().on_volume_loss, Some(VolumeLoss::Empty));
        changed.clear();
        assert_eq!(changed.options().on_volume_loss, None);

        assert_eq!(original.options().on_volume_loss, Some(VolumeLoss::Wait));
        assert_eq!(original, with_loss("wait"));
    }

    #[test]
    fn an_invalid_label_is_kept_and_counts_as_none() {
        let labels = with_loss("mine");

        assert_eq!(labels.options().on_volume_loss, None);
        assert_eq!(labels[ON_VOLUME_LOSS.label], "mine");
    }
}
