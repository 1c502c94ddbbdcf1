package volumehold

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Twin is data that has the name of a volume, but does not belong to it.
type Twin struct {
	api.StoredVolume
	Node string
}

// FindTwins returns the twins of a volume, in the order of nodes. Nodes list them as orphaned: data on their disks
// that belongs to no volume. The volume's replaced data, and data that a user has given up, are left out.
func FindTwins(v *api.Volume, nodes []*api.Node) (twins []Twin) {
	for _, n := range nodes {
		for _, stored := range n.Status.Volumes.Orphaned {
			hasName := stored.Namespace == v.Meta.Namespace && stored.Name == v.Meta.Name

			// Data with the volume's ID on another node is a separate copy, such as from a move, and so a twin.
			isOwn := stored.ID == api.VolumeDataID(v) && n.Meta.Name == v.Status.Node
			isReplaced := v.Status.Replaced.Is(n.Meta.Name, stored.ID)

			if hasName && !isOwn && !isReplaced && !stored.Deleting {
				twins = append(twins, Twin{StoredVolume: stored, Node: n.Meta.Name})
			}
		}
	}

	return twins
}

// Find returns why pods must wait for a volume, with the ways out. It returns nil if they may use its data, or may
// start on an empty volume because it has never had any. The message calls the volume "it", so callers must put its
// name in front.
func Find(v *api.Volume, nodes []*api.Node) *api.Cause {
	if v.Effective.Driver != nil {
		return nil // its data is on no node
	}

	if failure := FindFailedCopy(v, nodes); failure != nil {
		return failure
	}

	st := v.Status
	isMissing := st.Data.Reason == api.ReasonDataMissing

	// It is settled which data belongs to the volume once it has had some, or a user has chosen (HoldReleased).
	isSettled := st.Data.HasExisted() || st.Hold.State == api.HoldReleased

	if isSettled && !isMissing {
		return cmp.Or(findRestoreHold(v, nodes), FindBackupHold(v))
	}

	// From here on, the data is missing or has never existed, so pods would get an empty volume.
	startEmpty := SuggestRestore(v) + "to start with an empty volume, run " + api.VolumeCommand("accept-empty", v)
	twins := FindTwins(v, nodes)

	switch {
	case isMissing:
		message := fmt.Sprintf("node %s does not have its data any more (%s). Bring the data back, "+
			"for example by mounting the disk; ", st.Node, st.Data.Message)
		if len(twins) > 0 {
			message += fmt.Sprintf("to use the data that node %s has under the same volume name, run %s; ",
				twins[0].Node, api.VolumeCommand("adopt", v))
		}

		return &api.Cause{Reason: api.ReasonDataMissing, Message: message + startEmpty}
	case len(twins) > 0:
		message := fmt.Sprintf("node %s has the data of an earlier volume with this name. To use that data, run %s; %s",
			twins[0].Node, api.VolumeCommand("adopt", v), startEmpty)

		return &api.Cause{Reason: api.ReasonDataUnclaimed, Message: message}
	// HoldAmbiguous records that newer data may exist after a restore of the cluster, but not whether in backups or on
	// a node. No node reports any now, so the message points to backups if the volume makes them.
	case st.Hold.State == api.HoldAmbiguous && v.Effective.Backup.IsEnabled():
		message := "the cluster was restored to a time when the volume had no data, but it may have backups by now: "
		return &api.Cause{Reason: api.ReasonDataUnclaimed, Message: message + startEmpty}
	// Otherwise these states mean that a node once had a twin. Losing that node or its disk must not end the hold.
	case st.Hold.State == api.HoldEarlierData, st.Hold.State == api.HoldAmbiguous:
		message := fmt.Sprintf("a node had the data of an earlier volume with this name, but no node has it now. "+
			"To use that data, bring it back and run %s; %s", api.VolumeCommand("adopt", v), startEmpty)

		return &api.Cause{Reason: api.ReasonDataUnclaimed, Message: message}
	}

	return cmp.Or(findUnreportedNode(nodes, startEmpty), FindBackupHold(v))
}

// FindFailedCopy returns the hold of a copy whose attempt has failed, or nil. Nothing tries again by itself.
func FindFailedCopy(v *api.Volume, nodes []*api.Node) *api.Cause {
	attempt := api.FindCopyAttempt(v)
	if attempt.Step != api.CopyStepFailed {
		return nil
	}

	from := api.FindPendingRestore(v)

	retry := api.VolumeCommand("refresh", v)
	if cmp.Or(from.At, api.AtLatest) != api.AtLatest {
		retry += " --at " + from.At
	}

	message := fmt.Sprintf("it got no copy of %s, because %s; to try again, run %s",
		from.BackupOf, attempt.Message, retry)

	return &api.Cause{Reason: api.ReasonCopyFailed, Message: message + SuggestWayBack(v, nodes)}
}

// findRestoreHold returns why the data of a volume may not be the one that a user has chosen last, or nil. A restore of
// the cluster undoes the choices that are newer than its snapshot.
func findRestoreHold(v *api.Volume, nodes []*api.Node) *api.Cause {
	// Only two states pass: HoldAwaitingNodes, in which nodes have yet to report their data, and HoldAmbiguous, in
	// which newer data is suspected and a user must choose.
	if !MayBeStale(v.Status.Hold) {
		return nil
	}

	keep := fmt.Sprintf("to keep the data %s on node %s, run %s",
		api.VolumeDataID(v), v.Status.Node, api.VolumeCommand("keep", v))

	if twins := FindTwins(v, nodes); len(twins) > 0 {
		choice := fmt.Sprintf("--node %s --id %s", twins[0].Node, twins[0].ID)
		if len(twins) > 1 { // the first need not be the newest
			choice = fmt.Sprintf("--node NODE --id ID "+
				"with one of the %d orphaned volumes that clusterd get volumes lists", len(twins))
		}

		message := fmt.Sprintf("the cluster was restored, and node %s has other data under the same volume name, "+
			"which may be newer. To use that data, run %s %s; %s",
			twins[0].Node, api.VolumeCommand("adopt", v), choice, keep)

		return &api.Cause{Reason: api.ReasonDataAmbiguous, Message: message}
	}

	if v.Status.Hold.State == api.HoldAmbiguous {
		message := fmt.Sprintf("the cluster was restored, and there may be newer data that no node reports now. "+
			"To use that data, bring back its node or disk and run %s; %s", api.VolumeCommand("adopt", v), keep)

		return &api.Cause{Reason: api.ReasonDataAmbiguous, Message: message}
	}

	return findUnreportedNode(nodes, keep)
}

// findUnreportedNode returns the hold for a node that has not reported since a restore, or nil. Its message
// ends with wayOut.
func findUnreportedNode(nodes []*api.Node, wayOut string) *api.Cause {
	i := slices.IndexFunc(nodes, func(n *api.Node) bool { return n.Status.Volumes.Outdated })
	if i < 0 {
		return nil
	}

	message := fmt.Sprintf("node %s has not reported all its volumes since the cluster was restored, "+
		"and may have the latest data. Start that node, or delete it if it never comes back; %s",
		nodes[i].Meta.Name, wayOut)

	return &api.Cause{Reason: api.ReasonNodesUnreported, Message: message}
}

// SuggestRestore returns how to replace the data of a volume by a backup, followed by a semicolon. It is "" for a
// volume that knows of no backups.
func SuggestRestore(v *api.Volume) string {
	if v.Effective.Backup == nil && v.Effective.From == nil {
		return ""
	}

	return "to restore a backup, run " + api.VolumeCommand("restore", v) + "; "
}

// SuggestWayBack returns how a volume whose restore has failed gets its previous data, after a semicolon. It is "" if
// none is known.
func SuggestWayBack(v *api.Volume, nodes []*api.Node) string {
	advice := "; to go back to its previous data, run " + api.VolumeCommand("adopt", v)

	switch {
	case v.Status.Replaced.ID != "":
		return advice + " --id " + v.Status.Replaced.ID
	case len(FindTwins(v, nodes)) > 0:
		return advice
	}

	return ""
}
