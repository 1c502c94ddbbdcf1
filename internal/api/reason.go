package api

import "strings"

// Reason is why something is in its state, in a form that programs can compare. Most reasons
// come with a message for people, which may change at any time, so decisions must depend only
// on the reason. All kinds share the type, because a reason travels: from a container to its pod, rollout and event.
type Reason string

// Words returns the reason as words, such as "disk full".
func (r Reason) Words() string { return strings.ReplaceAll(string(r), "_", " ") }

// Reasons of containers, and of pods that fail because of one.
const (
	ReasonInitializing     Reason = "initializing"      // other containers of the pod start first
	ReasonPulling          Reason = "pulling"           // its node pulls the image
	ReasonCopying          Reason = "copying"           // its node copies files of an image into a volume
	ReasonRestarting       Reason = "restarting"        // it ended, and restarts after a delay
	ReasonUnhealthy        Reason = "unhealthy"         // its health check fails
	ReasonExited           Reason = "exited"            // it ended with an error
	ReasonCrashLoop        Reason = "crash_loop"        // it has failed repeatedly
	ReasonOutOfMemory      Reason = "out_of_memory"     // the kernel killed it for exceeding its memory
	ReasonCannotStart      Reason = "cannot_start"      // it cannot run as declared
	ReasonImageUnavailable Reason = "image_unavailable" // its registry does not have the image or does not respond
	ReasonPullRefused      Reason = "pull_refused"      // its registry rejected the credentials
	ReasonDiskUsage        Reason = "disk_usage"        // its node stopped it because its files fill the disk
	ReasonExitUnknown      Reason = "exit_unknown"      // it ended while its node did not observe it
)

// Reasons of pods.
const (
	ReasonUnschedulable Reason = "unschedulable"    // it fits on no node
	ReasonPreempting    Reason = "preempting"       // it waits until pods with lower priority have left its node
	ReasonIsolated      Reason = "isolated"         // its node stopped it when the run lease ended; no failure
	ReasonNodeShutdown  Reason = "node_shutdown"    // its node stopped it for a shutdown or reboot; it is replaced
	ReasonUnreachable   Reason = "node_unreachable" // it may still run on an unreachable node; not replaced yet

	ReasonNoLease     Reason = "no_lease"     // its node waits for a run lease
	ReasonNodeError   Reason = "node_error"   // its node failed to do something that the pod needs
	ReasonUnkillable  Reason = "unkillable"   // one of its processes survives SIGKILL
	ReasonNodeDead    Reason = "node_dead"    // its node is dead
	ReasonNodeSilent  Reason = "node_silent"  // its node does not respond, and its run lease has ended
	ReasonNodeDeleted Reason = "node_deleted" // its node was deleted
	ReasonAgentDown   Reason = "agent_down"   // the agent of its node has been unavailable for too long

	ReasonIdentityUnavailable Reason = "identity_unavailable" // its node gets no tokens for its identities
)

// Reasons that the agent reports about the life cycle of a pod.
const (
	ReasonHealthy      Reason = "healthy"       // a container passes its health check
	ReasonRestarted    Reason = "restarted"     // a container starts again, although it has not failed
	ReasonNodeRebooted Reason = "node_rebooted" // its node was rebooted, and no container runs yet
	ReasonStopped      Reason = "stopped"       // all its containers have stopped
)

// ReasonWeakIsolation is the reason of an event of a node whose pods run without user namespaces, or without an
// AppArmor profile although its kernel has AppArmor enabled.
const ReasonWeakIsolation Reason = "weak_isolation"

// Reasons of events that several kinds have. The object and the message of an event tell the rest, so a new event
// takes one of these, or the reason of the state that it begins.
const (
	ReasonCompleted Reason = "completed" // a container, run, rollout, restore test or anonymization has succeeded
	ReasonSkipped   Reason = "skipped"   // a run that was due is not started, or files of an image are not copied
	ReasonCancelled Reason = "cancelled" // a run or the move of a volume is no longer wanted
	ReasonResumed   Reason = "resumed"   // the pause or sleep of an app, or the drain of a node, has ended
	ReasonStopping  Reason = "stopping"  // a pod begins to stop
	ReasonDrained   Reason = "drained"   // a node has no pods left, or its drain stops a pod at the deadline
	ReasonReplaced  Reason = "replaced"  // a pod has ended or cannot run; also of a run that the next one cancels
	ReasonMoved     Reason = "moved"     // a volume or address has a new node; also of a pod that is asked to move
)

// Reasons of the other events that the controllers and the scheduler record.
const (
	ReasonPodsCreated    Reason = "created"         // an app has created pods
	ReasonPrimaryChanged Reason = "primary_changed" // another member of an app passes health.primary
	ReasonScaled         Reason = "scaled"          // a rollout or a metric changes only the number of pods
	ReasonRolloutFailed  Reason = "rollout_failed"  // a rollout has failed or is paused, and not rolled back
	ReasonPodFailed      Reason = "pod_failed"      // a pod of a run has failed
	ReasonBorrowed       Reason = "borrowed"        // a pod borrows the reservation of the pod that it replaces
	ReasonPreempted      Reason = "preempted"       // a pod makes room for one of a higher priority
	ReasonPodLost        Reason = "lost"            // the node of a pod is gone

	ReasonCertificateInstalled Reason = "certificate_installed" // a route has a new certificate
)

// Reasons of apps, rollouts, jobs and volumes.
const (
	ReasonCanaryHeld   Reason = "canary_held"   // a canary waits to be promoted or aborted
	ReasonDeadline     Reason = "deadline"      // it exceeded its deadline
	ReasonFailed       Reason = "failed"        // a pod failed without another reason, or its pre_stop command did
	ReasonQuota        Reason = "quota"         // it exceeds the quota of the namespace
	ReasonStoreFull    Reason = "store_full"    // the cluster's store accepts no new objects
	ReasonRefused      Reason = "refused"       // the API rejects a write, domain or machine, and no retry helps
	ReasonDraining     Reason = "draining"      // a node is draining, or a pod gets no new connections
	ReasonDrainBlocked Reason = "drain_blocked" // at the deadline of a drain, a pod may only be stopped by force
	ReasonVolume       Reason = "volume"        // a volume cannot be mounted
	ReasonVolumeSize   Reason = "volume_size"   // a volume is smaller than declared
	ReasonNotStopping  Reason = "not_stopping"  // a pod does not end after it was stopped
	ReasonAborted      Reason = "aborted"       // a user has aborted the rollout
)

// Reasons in the statuses of apps, jobs, services, volumes and namespaces.
const (
	ReasonDeleting     Reason = "deleting"       // it, or the app of a service, is being deleted
	ReasonRollingOut   Reason = "rolling_out"    // a rollout of the app is in progress
	ReasonRolledBack   Reason = "rolled_back"    // the last change failed, and the previous version was restored
	ReasonPodsNotReady Reason = "pods_not_ready" // the app, or the app of a service, has fewer ready pods than declared
	ReasonSleeping     Reason = "sleeping"       // the app, or that of a service or route, has no pod until the next request

	ReasonMajorityOnNode Reason = "majority_on_node" // one node has most members of a stateful app

	ReasonRunInProgress Reason = "run_in_progress" // a run of the job is in progress
	ReasonRunBlocked    Reason = "run_blocked"     // a run waits until the pods of another one have stopped
	ReasonRunFailed     Reason = "run_failed"      // the last run of the job failed
	ReasonRunOverdue    Reason = "run_overdue"     // a run is still in progress although later ones were due

	ReasonNoRoute             Reason = "no_route"              // no route leads to an app that scales by requests
	ReasonAppMissing          Reason = "app_missing"           // the app of the service does not exist
	ReasonNoReplicas          Reason = "no_replicas"           // the app of the service has replicas = 0
	ReasonPortMissing         Reason = "port_missing"          // a pod does not have a port of the service
	ReasonPrimaryCheckMissing Reason = "primary_check_missing" // a service needs health.primary

	ReasonNotMounted Reason = "not_mounted" // no pod has mounted the volume yet, so it has no data
	ReasonNodeLeft   Reason = "node_left"   // the node of a pod or volume has left the cluster

	ReasonDeletionProtected Reason = "deletion_protection" // an object in the namespace may not be deleted
	ReasonVolumeLost        Reason = "volume_lost"         // a volume in the namespace is on a dead node
	ReasonExpiring          Reason = "expiring"            // the namespace or token expires soon
	ReasonExpiryBlocked     Reason = "expiry_blocked"      // the namespace has expired, but cannot be deleted
)

// Reasons of pods and rollouts that need a config or secret.
const (
	ReasonMissingSecret   Reason = "missing_secret"
	ReasonMissingConfig   Reason = "missing_config"
	ReasonFilesTooLarge   Reason = "files_too_large"  // they exceed PodTemplate.FileBudget, or the size of a variable
	ReasonPreviousVersion Reason = "previous_version" // pods run with an earlier version
)

// ReasonRequired is the reason of a field error for a required field that is not set.
const ReasonRequired Reason = "required"

// Reasons of field errors for an app that would start on other data than its own.
const (
	ReasonLeavesData   Reason = "leaves_data"   // it would no longer have its volume or host directory
	ReasonInheritsData Reason = "inherits_data" // it would get the volume of a deleted app
)

// ReasonUnknownField is the reason of a field error for a field that the server does not know, and of a pod or a
// problem for one that a node does not know.
const ReasonUnknownField Reason = "unknown_field"

// Reasons of runs that were skipped or cancelled.
const (
	ReasonSkippedForbid       Reason = "forbid"     // the previous run was still in progress
	ReasonSkippedCatchUp      Reason = "catch_up"   // its scheduled time was too long ago
	ReasonSkippedSuspend      Reason = "suspend"    // the job is suspended
	ReasonCancelledSuperseded Reason = "superseded" // by a change of the job
	ReasonCancelledByUser     Reason = "by_user"    // by clusterd job cancel
)

// Problems of a node that its own agent reports.
const (
	ReasonRuntimeUnavailable  Reason = "runtime_unavailable"   // containerd does not respond
	ReasonRuntimeIncompatible Reason = "runtime_incompatible"  // containerd, runc or the cgroups are not supported
	ReasonDiskFull            Reason = "disk_full"             // no space or inodes; also of a pod that this blocks
	ReasonDiskUnwritable      Reason = "disk_unwritable"       // a disk of the agent hangs, fails or is read-only
	ReasonNetworkUnavailable  Reason = "network_unavailable"   // its service rules, tunnels or resolver do not work
	ReasonFirewallBlocking    Reason = "firewall_blocking"     // the machine's firewall drops packets of pods
	ReasonConnectionTableFull Reason = "connection_table_full" // the kernel drops new connections of pods
	ReasonClockSkew           Reason = "clock_skew"            // certificates and tokens are not valid on the machine
	ReasonShuttingDown        Reason = "shutting_down"         // the machine stops its pods before it shuts down
)

// Problems of a node that the node controller derives from the heartbeats of all nodes.
const (
	ReasonAgentSilent      Reason = "agent_silent"      // the agent has no connection to the leader
	ReasonNodeagentStopped Reason = "nodeagent_stopped" // the machine responds, but nodeagent does not run
	ReasonAgentsSilent     Reason = "agents_silent"     // most agents have no connection: pods are not replaced
	ReasonGossipSilent     Reason = "gossip_silent"     // gossip does not reach the machine
	ReasonMassFailure      Reason = "mass_failure"      // too many nodes are silent to declare any of them dead
	ReasonMassRecovery     Reason = "mass_recovery"     // nodes are coming back after a mass failure
	ReasonMachineEnded     Reason = "machine_ended"     // the cloud has ended the machine of a pool
	ReasonPodsUnreachable  Reason = "pods_unreachable"  // most other nodes cannot reach its pods
	ReasonLinksBroken      Reason = "links_broken"      // some cannot, or the whole network fails: it stays ready
)
