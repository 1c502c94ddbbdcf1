package api

import "time"

// VolumeHold records the doubt whether pods would get the right data of a volume. Only volumehold.Next changes it.
type VolumeHold struct {
	State   HoldState `json:"state,omitempty" doc:"earlier_data: a node has reported data with the name of this new volume, and a user must choose. awaiting_nodes: the cluster was restored, and not all nodes have reported their data. ambiguous: the cluster was restored, other data may be newer, and a user must choose. awaiting_backups: its repository is not known to be free of newer backups. released: a user has chosen the data, whatever other data nodes and backups have." enum:"earlier_data,awaiting_nodes,ambiguous,awaiting_backups,released"`
	CheckID string    `json:"check_id,omitempty" doc:"ID of the search for newer backups that a restore or activation of the cluster requires. The node repeats it in backup.check.request, so that no earlier result counts."`
}

// HoldState is the state of a volume's hold. Package volumehold has the table of transitions.
type HoldState string

const (
	HoldNone            HoldState = ""
	HoldEarlierData     HoldState = "earlier_data"     // it has no data, and a node has had some with its name
	HoldAwaitingNodes   HoldState = "awaiting_nodes"   // the cluster was restored, and nodes have yet to report
	HoldAmbiguous       HoldState = "ambiguous"        // the cluster was restored, and other data may be newer
	HoldAwaitingBackups HoldState = "awaiting_backups" // its repository may have newer backups
	HoldReleased        HoldState = "released"         // a user has chosen its data, which may be empty
)

// BackupCheck is the result of a node's search for backups that are newer than the data on which pods would start.
type BackupCheck struct {
	Request    string     `json:"request,omitempty" doc:"Value of hold.check_id at its start."`
	Generation int64      `json:"generation,omitempty" doc:"Generation of the volume at its start."`
	EndedAt    time.Time  `json:"ended_at,omitzero" doc:"When it ended."`
	Newer      BackupInfo `json:"newer,omitzero" doc:"The newest backup, if it is newer than the data."`
	Error      string     `json:"error,omitempty" doc:"Why the repository could not be read."`
}

// HasPassed reports whether the repository is known to have no newer backup.
func (c BackupCheck) HasPassed() bool {
	return !c.EndedAt.IsZero() && c.Newer.ID == "" && c.Error == ""
}
