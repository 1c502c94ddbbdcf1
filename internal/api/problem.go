package api

import "time"

// RecordedProblem is a period in which an object had a problem.
type RecordedProblem struct {
	Problem Finding   `json:"problem" doc:"The problem at its worst. Its field since is the start of the period."`
	EndedAt time.Time `json:"ended_at,omitzero" doc:"End of the period. Missing while the problem lasts."`
	Count   int       `json:"count" doc:"How often the problem began. One that returns within ten minutes continues its period."`
}

// RecordedProblems is the response to GET /v1/problems.
type RecordedProblems struct {
	Items []RecordedProblem `json:"items" doc:"Problems, the latest start first."`
}

// Reasons of problems. They can also have ReasonRolloutFailed, ReasonRolledBack, ReasonBackupFailed,
// ReasonBackupAlarm, ReasonRestoreTestFailed, ReasonVolumeFull, ReasonDriverError, ReasonClusterPassive,
// ReasonClockSkew and ReasonExpiring.
const (
	ReasonAppUnavailable Reason = "app_unavailable" // no pod is ready, or all keep crashing
	ReasonAppDegraded    Reason = "app_degraded"    // some pods are not ready, or keep crashing
	ReasonNoPrimary      Reason = "no_primary"      // no member passes health.primary
	ReasonCannotHeal     Reason = "cannot_heal"     // the next pod of an app or job would not start
	ReasonSecretHeld     Reason = "secret_held"     // pods do not get the new version of a secret, see ReleasedKey
	ReasonJobFailed      Reason = "job_failed"      // the last run that has ended has failed
	ReasonJobStuck       Reason = "job_stuck"       // a run cannot start, or hangs

	ReasonMetricUnavailable Reason = "metric_unavailable" // the gauge in scale.metric of an app has no usable value

	ReasonNodeDown        Reason = "node_down"         // the node or its agent does not answer
	ReasonPoolTooSmall    Reason = "pool_too_small"    // pods wait for machines of a node pool
	ReasonNodeNotReady    Reason = "node_not_ready"    // it answers, but cannot start or serve pods
	ReasonNodeDegraded    Reason = "node_degraded"     // it is ready, but some nodes do not reach its pods
	ReasonNoDNSServers    Reason = "no_dns_servers"    // unlike other nodes, it has no DNS servers
	ReasonNotEncrypted    Reason = "not_encrypted"     // some nodes cannot change from plain text to WireGuard
	ReasonDiskNearlyFull  Reason = "disk_nearly_full"  // the disk of a node has little more than its reserve left
	ReasonServerDown      Reason = "server_down"       // it does not answer the leader, or is cut off from the store
	ReasonSnapshotFailed  Reason = "snapshot_failed"   // a scheduled snapshot was not saved or uploaded
	ReasonStoreNearlyFull Reason = "store_nearly_full" // the store of a server will soon accept no new objects

	ReasonUnreadableRecord Reason = "unreadable_record" // a node cannot decode one of its files, or an object

	ReasonServerPartitioned Reason = "server_partitioned" // other servers reach nodes that it does not
	ReasonServerDiskSlow    Reason = "server_disk_slow"   // writes to its store wait long for the disk
	ReasonServerNotVoting   Reason = "server_not_voting"  // a new server does not finish joining
	ReasonCallerThrottled   Reason = "caller_throttled"   // a user or node exhausts a limit of a server
	ReasonObjectUnreadable  Reason = "object_unreadable"  // a server cannot decode a stored object

	ReasonBackupOverdue     Reason = "backup_overdue"     // a scheduled backup is missing
	ReasonVolumeUnavailable Reason = "volume_unavailable" // the data is lost or damaged, or waits for a user

	ReasonImageLost Reason = "image_lost" // a loaded image is in use, and on no live node

	ReasonCertificateNotIssued Reason = "certificate_not_issued" // a route gets no first or next certificate
	ReasonCertificateExpiring  Reason = "certificate_expiring"   // one from a secret, or the CA, expires soon or has expired
	ReasonEdgeDown             Reason = "edge_down"              // a node cannot serve routes
	ReasonEdgeOverloaded       Reason = "edge_overloaded"        // it refuses visitors for lack of slots or memory
	ReasonRouteFailing         Reason = "route_failing"          // a route cannot serve, or keeps failing requests

	ReasonNotificationFailing Reason = "notification_failing" // its webhook or heartbeat cannot be called
	ReasonTooManyProblems     Reason = "too_many_problems"    // a notification cannot track all problems
)
