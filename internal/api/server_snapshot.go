package api

import "time"

// SnapshotRequest is the body of POST /v1/snapshot.
type SnapshotRequest struct {
	// Passphrase encrypts the keys in the snapshot. It is required, because nobody could
	// restore a snapshot without keys after the loss of the servers.
	Passphrase string `json:"passphrase,omitempty"`
}

// SnapshotStatus describes the scheduled snapshots of one server.
type SnapshotStatus struct {
	SavedAt    time.Time `json:"saved_at,omitzero" doc:"Time of the newest snapshot on the server's disk."`
	UploadedAt time.Time `json:"uploaded_at,omitzero" doc:"Time of the newest snapshot that the server has uploaded to the repository. Only the leader uploads."`
	Error      string    `json:"error,omitempty" doc:"Why the last attempt to save or upload a snapshot failed. The server tries again."`
}

// Summary returns the ages of the snapshots for a table, such as "12m, uploaded 2h, failing".
func (s SnapshotStatus) Summary() string {
	summary := Age(s.SavedAt)
	if !s.UploadedAt.IsZero() {
		summary += ", uploaded " + Age(s.UploadedAt)
	}

	if s.Error != "" {
		summary += ", failing"
	}

	return summary
}
