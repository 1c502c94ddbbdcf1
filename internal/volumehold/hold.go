// Package volumehold decides whether pods must wait for a volume, because they could get an empty one or older data in
// place of its own (decision 58), and advises users how to end the wait.
//
// What must be remembered is in status.hold, which only [Next] changes. A row of this table is an event, a column is
// the state before it, and a dot means that the state stays. "earlier" is earlier_data, "nodes" is awaiting_nodes, and
// "backups" is awaiting_backups.
//
//	                     none       earlier    nodes      ambiguous  backups    released
//	ClusterRestored      nodes      ambiguous  .          .          nodes      nodes
//	RestoredUnbound      .          .          .          .          .          none*
//	RestoredOutdated     ambiguous  ambiguous  ambiguous  .          ambiguous  ambiguous
//	ClusterActivated     backups    backups    .          .          .          backups
//	EarlierDataFound     earlier    .          ambiguous  .          earlier    .
//	OwnDataFound         .          none*      .          .          .          .
//	NewerDataSuspected   .          .          ambiguous  .          .          .
//	NodesCleared         .          .          none*      .          .          .
//	BackupsCleared       .          .          .          .          none       .
//	DataChosen           released   released   released   released   released   .
//	BackupChosenInDoubt  released   released   released   released   released   .
//	ChosenBeforeCheck    backups    backups    backups    backups    .          backups
//
//	* awaiting_backups, if the hold has a check ID
//
// In earlier_data and ambiguous, a user must choose the data, and in released a user has. The awaiting states end when
// nodes or backups turn out to have no newer data. A check ID asks the node of the volume to search its backups for
// newer data. The node repeats the ID in its result, so that no earlier search counts.
//
// The loss of a disk or a node never decides for the user: earlier_data and ambiguous outlast their cause.
// awaiting_backups makes pods wait only while the volume has backups enabled. It stays, in case they are enabled later.
//
// [Find] adds the causes that need no memory, because they end with the report that shows them: missing data, and the
// backups and unreported nodes that hold a volume before its first data.
package volumehold

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Event is something that can change the hold of a volume.
type Event int

const (
	// ClusterRestored means that the store is back at a snapshot, which undoes all later choices of data.
	ClusterRestored Event = iota
	// RestoredUnbound is ClusterRestored for a volume without a node. Any data with its name holds it anyway.
	RestoredUnbound
	// RestoredOutdated is ClusterRestored for a volume that has got other data since, or may have its first backups.
	RestoredOutdated
	// ClusterActivated means that a user has activated a restored cluster, and the volume got the latest backup before
	// that. The original cluster may have kept running, and made more backups since.
	ClusterActivated

	// EarlierDataFound means that the volume has never had data, and a node reports some with its name.
	EarlierDataFound
	// OwnDataFound means that the node of the volume has reported the data with its ID.
	OwnDataFound
	// NewerDataSuspected means that a node has other data with its name, or that its own data has left in a move or
	// is on a deleted node.
	NewerDataSuspected
	// NodesCleared means that no node has other data with its name. For a CSI volume, it means that the attachments
	// from the snapshot are no longer trusted.
	NodesCleared
	// BackupsCleared means that the required check has found no newer backup.
	BackupsCleared

	// DataChosen means that a user has run volume adopt, keep, restore or accept-empty.
	DataChosen
	// BackupChosenInDoubt is a volume restore before a check has passed. The check ID stays, so that the node refuses
	// "latest" if a volume that the restored cluster does not know has newer backups.
	BackupChosenInDoubt
	// ChosenBeforeCheck is a volume adopt or keep by a user who cannot know of newer backups yet. Without a check, the
	// next backup of the chosen data would hide them as the latest.
	ChosenBeforeCheck

	eventCount
)

// Next returns the hold after an event. checkID is a new ID if the event requires a check of the backups, or else "".
func Next(hold api.VolumeHold, event Event, checkID string) api.VolumeHold {
	hold.CheckID = cmp.Or(checkID, hold.CheckID)

	// move changes the state if it is one of from.
	move := func(to api.HoldState, from ...api.HoldState) {
		if slices.Contains(from, hold.State) {
			hold.State = to
		}
	}

	// cleared is the state once the doubt about nodes has ended. A required check of the backups still has to pass.
	cleared := api.HoldNone
	if hold.CheckID != "" {
		cleared = api.HoldAwaitingBackups
	}

	switch event {
	case ClusterRestored:
		move(api.HoldAwaitingNodes, api.HoldNone, api.HoldAwaitingBackups, api.HoldReleased)
		move(api.HoldAmbiguous, api.HoldEarlierData)
	case RestoredUnbound:
		move(cleared, api.HoldReleased)
	case RestoredOutdated:
		hold.State = api.HoldAmbiguous
	case ClusterActivated:
		move(api.HoldAwaitingBackups, api.HoldNone, api.HoldEarlierData, api.HoldReleased)
	case EarlierDataFound:
		move(api.HoldEarlierData, api.HoldNone, api.HoldAwaitingBackups)
		move(api.HoldAmbiguous, api.HoldAwaitingNodes)
	case OwnDataFound:
		move(cleared, api.HoldEarlierData)
	case NewerDataSuspected:
		move(api.HoldAmbiguous, api.HoldAwaitingNodes)
	case NodesCleared:
		move(cleared, api.HoldAwaitingNodes)
	case BackupsCleared:
		if hold.State == api.HoldAwaitingBackups {
			return api.VolumeHold{}
		}
	case DataChosen:
		return api.VolumeHold{State: api.HoldReleased}
	case BackupChosenInDoubt:
		hold.State = api.HoldReleased
	case ChosenBeforeCheck:
		hold.State = api.HoldAwaitingBackups
	}

	return hold
}

// Observe returns the hold of a local volume after the events that the reports of nodes show. node is that of the
// volume, or nil if it has none or that was deleted.
func Observe(v *api.Volume, node *api.Node, nodes []*api.Node) api.VolumeHold {
	hold := v.Status.Hold

	// No report can hold such a volume. Nearly all are like that, so they are spared the search through all nodes.
	if hold.State == api.HoldNone && v.Status.Data.HasExisted() {
		return hold
	}

	hasTwin := len(FindTwins(v, nodes)) > 0 // a twin is other data with the name of the volume

	switch {
	case hasTwin, node == nil: // if a deleted node joins again, pods may get there before its report
		hold = Next(hold, NewerDataSuspected, "")
	// The empty argument is advice for a message that is not used here.
	case findUnreportedNode(nodes, "") == nil:
		hold = Next(hold, NodesCleared, "")
	}

	// A twin is not recorded while the node of the volume is away: the status then names that node as the problem, and
	// tells no user of the twin.
	isNodeAway := v.Status.Node != "" && (node == nil || !node.Status.Health.IsLive())

	switch {
	case v.Status.Data.HasExisted():
		hold = Next(hold, OwnDataFound, "")

		// Before the first data, a passed check is not final: a change may give the volume another repository.
		if hasPassed(v, v.Status.Backup.Check) {
			hold = Next(hold, BackupsCleared, "")
		}
	case hasTwin && !isNodeAway:
		hold = Next(hold, EarlierDataFound, "")
	}

	return hold
}

// Adopt returns the hold of a volume after a user has given it the data of a twin.
//
// A user who replaces data that works, such as to undo a restore, has decided against its backups, too. Otherwise the
// backups are checked: the advice to adopt does not name them, and no earlier check has compared them with the twin.
func Adopt(v *api.Volume) api.VolumeHold {
	st := v.Status
	hasWorkingData := st.Phase == api.VolumeBound && st.Data.HasExisted() && !NeedsBackupCheck(v, st.Backup.Check)

	if v.Effective.Backup.IsEnabled() && !hasWorkingData {
		return Next(st.Hold, ChosenBeforeCheck, api.NewUID())
	}

	return Next(st.Hold, DataChosen, "")
}

// Keep returns the hold of a volume after a user has confirmed its data. That waives no check that has yet to run.
func Keep(v *api.Volume) api.VolumeHold {
	if check := v.Status.Backup.Check; NeedsBackupCheck(v, check) && !IsCheckCurrent(v, check) {
		return Next(v.Status.Hold, ChosenBeforeCheck, api.NewUID())
	}

	return Next(v.Status.Hold, DataChosen, "")
}

// MayBeStale reports whether the cluster was restored, and another node may have the current data of the volume.
// Nothing mounts, moves or backs up the volume then.
func MayBeStale(hold api.VolumeHold) bool {
	return hold.State == api.HoldAwaitingNodes || hold.State == api.HoldAmbiguous
}
