package explain

import (
	"cmp"
	"net/http"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// subject is what advice knows about a cause, apart from the cause itself.
type subject struct {
	owner   api.Ref  // the object whose state is explained
	about   api.Ref  // the object that has the cause, such as a volume of the owner; may be unknown
	pod     *api.Pod // of the cause; nil if it no longer exists, or was not read
	cluster *Cluster // nil in a client, and in a report

	dataNode *api.Node // the only node on which the pod can run, if that is known
}

func (d *diagnosis) newSubject(f api.Finding) subject {
	s := subject{owner: d.object, about: f.Object, pod: find(d.cluster, api.Pods, d.object.Namespace, f.Pod)}
	s.dataNode = d.cluster.readNode(f.DataNode).node

	// What is behind an address depends on the reader, and takes a search of all services. A report has no time for that.
	if d.cluster.inquiry != nil {
		s.cluster = d.cluster
	}

	return s
}

// listServices returns the services that the reader may read.
func (s subject) listServices() []*api.Service {
	if s.cluster == nil {
		return nil
	}

	isHidden := func(service *api.Service) bool { return !s.cluster.inquiry.CanRead(service.Ref()) }

	return slices.DeleteFunc(slices.Clone(list(s.cluster, api.Services, "")), isHidden)
}

// listPods returns the pods of an app, unless that would tell what is behind an address of another team.
func (s subject) listPods(namespace, app string) []*api.Pod {
	c := s.cluster
	if c == nil || !c.inquiry.CanRead(api.Pods.Ref(namespace, "")) {
		return nil
	}

	return c.Objects.ListPods(api.Apps.Ref(namespace, app))
}

// advise returns a finding with its way out. Looking for one may search all services, so only those that are shown
// get it.
func (d *diagnosis) advise(f api.Finding) api.Finding {
	if f.Fix == "" {
		f.Advice = fixOf(f.Cause, d.newSubject(f))
	}

	return f
}

// fixOf returns how to fix a cause, with the command for its log. It is empty if the message already says so.
func fixOf(c api.Cause, s subject) api.Advice {
	return joinAdvice(adviseOn(c, s), pointToLog(c, s), adviseToAccept(c, s.owner))
}

// adviseOn returns the advice that follows from what is known about a cause.
func adviseOn(c api.Cause, s subject) api.Advice {
	// The path and the headers of a check are right if the pod has passed it before.
	hasPassed := s.pod != nil && !s.pod.Status.ReadyAt.IsZero()

	// Memory, space and the status code come before the reason, which names only their symptom, such as a crash loop.
	switch {
	case c.OOM || c.Reason == api.ReasonOutOfMemory:
		return api.Advice{Fix: fixOfOOM(c)}
	case c.StorageFull:
		return api.Advice{Fix: "Enlarge the volume or scratch space that is full, or write less to it."}
	case !hasPassed && fixOfCheckStatus(c.CheckStatus) != "":
		return api.Advice{Fix: fixOfCheckStatus(c.CheckStatus)}
	case s.pod != nil && isOfProgram(c) && wasKilledForDisk(s.pod, c):
		return api.Advice{Fix: writeElsewhere}
	}

	return joinAdvice(api.Advice{Fix: fixOfFacts(selectFacts(&c), s)}, adviseOnReason(c, s))
}

func wasKilledForDisk(pod *api.Pod, c api.Cause) bool {
	last := api.Deref(pod.Status.Containers[cmp.Or(c.Container, api.MainContainer)].Last)
	return last.KilledBy == api.KilledByDisk && (c.ExitCode != nil || c.Reason == api.ReasonRestarted)
}

// isOfProgram reports whether a cause is about a program that has run, and so has a log.
func isOfProgram(c api.Cause) bool {
	switch c.Reason {
	case api.ReasonCrashLoop, api.ReasonExited, api.ReasonUnhealthy, api.ReasonRequestsFailed, api.ReasonOutOfMemory,
		api.ReasonRestarted, api.ReasonPortClosed:
		return true
	}

	return c.OOM || c.StorageFull || c.CheckStatus != 0 || c.ExitCode != nil || len(c.Log) > 0
}

// LogsCommand returns the command that prints the log of the pod in a cause, or "" if that has no log. It also works
// after a rollback has deleted the pod, because nodes keep the logs of deleted pods.
func LogsCommand(c *api.Cause, namespace string) string {
	if c == nil || c.Pod == "" || !isOfProgram(*c) {
		return ""
	}

	return showLog(*c, namespace).String()
}

func showLog(c api.Cause, namespace string) api.Action {
	action := act("logs", api.Pods.Ref(namespace, c.Pod))
	if c.Container != "" && c.Container != api.MainContainer {
		action.Args = []string{"-c", c.Container}
	}

	return action
}

// pointToLog returns a sentence with the command for the log of the program in a cause, if that has one.
func pointToLog(c api.Cause, s subject) api.Advice {
	if c.Pod == "" || !isOfProgram(c) {
		return api.Advice{}
	}

	command := showLog(c, s.owner.Namespace)

	if pod := s.pod; pod != nil {
		// After a restart, the run that ended is the previous one. In a pod that has ended, it is the latest one.
		container := pod.Status.Containers[cmp.Or(c.Container, api.MainContainer)]
		isOfExit := c.ExitCode != nil || c.Reason == api.ReasonRestarted || c.Reason == api.ReasonCrashLoop

		// A run that has never been ready since the check has restarted it may not have logged anything yet.
		last := api.Deref(container.Last)
		isOfKilledRun := c.Reason == api.ReasonUnhealthy && last.KilledBy == api.KilledByCheck &&
			last.At.After(pod.Status.ReadyAt)

		if container.Restarts > 0 && (isOfExit || isOfKilledRun) && !pod.Status.Phase.HasEnded() {
			command.Args = append(command.Args, "--previous")
		}
	}

	if hasPrintedNothing(c, s.pod) {
		return advise("The program printed nothing. Check its command, and the files that it needs. "+
			"If it logs to a file, make it log to stdout, and then run: %s", command)
	}

	return advise("Read the log of the program: %s", command)
}

// hasPrintedNothing reports whether a cause is an exit of which the node has found no output. pod may be nil.
func hasPrintedNothing(c api.Cause, pod *api.Pod) bool {
	// Only a cause that the node has reported has the log. One that was derived from the status of a pod has none.
	isOfNode := pod == nil || api.Deref(pod.Status.Fatal).Message == c.Message
	isOwnExit := (c.Reason == api.ReasonCrashLoop || c.Reason == api.ReasonExited) && c.ExitCode != nil && !c.OOM

	return isOfNode && isOwnExit && len(c.Log) == 0
}

// adviseToAccept returns the way out for a version that has failed the checks of its requests. That is rarely on
// purpose.
func adviseToAccept(c api.Cause, owner api.Ref) api.Advice {
	if c.Reason != api.ReasonRequestsFailed || owner.Kind != api.Apps.Name {
		return api.Advice{}
	}

	// Terraform wraps text, but no indented line, so the command can be pasted.
	return advise("Correct the new version. Only if these answers are intended, accept it, and apply again:\n  %s",
		act("rollout promote", owner))
}

// adviseOnReason returns the advice that the reason of a cause is enough for.
func adviseOnReason(c api.Cause, s subject) api.Advice {
	node := api.Nodes.Ref("", c.Node)

	volume := s.about
	if volume.Kind != api.Volumes.Name {
		volume = api.Volumes.Ref(s.owner.Namespace, "NAME")
	}

	switch c.Reason {
	case api.ReasonUnschedulable:
		if api.Deref(s.dataNode).Spec.Drain != nil {
			return advise("Only node %s has the pod's data, and it is drained. While its machine runs: %s",
				c.DataNode, act("node undrain", s.dataNode.Ref()))
		}
	case api.ReasonDraining:
		return advise("No action needed. Progress: clusterd describe node %s. To cancel the drain: %s",
			c.Node, act("node undrain", node))
	case api.ReasonNotStopping:
		return advise("Look for a process that survives SIGKILL or a busy mount on the node. "+
			"A reboot of the node stops the pod. If the machine is off: %s", act("node confirm-off", node))
	case api.ReasonRestoreFailed: // only a user can choose the backup, so these commands are no actions
		return advise(
			"Check the volume's attribute from, its secret, the repository, and the free disk space. "+
				"Node %s tries again. To restore another backup:\n  %s\n"+
				"If the volume is a copy, choose another backup of its origin:\n  %s",
			c.Node,
			act("volume restore", volume).String()+" --at ID",
			act("volume refresh", volume).String()+" --at ID",
		)
	case api.ReasonBackupFailed, api.ReasonBackupOverdue:
		return advise("Check the volume's attribute backup, its secret, the repository, and the free disk space. "+
			"Then try again: %s", act("volume backup", volume))
	}

	return api.Advice{Fix: fixOfReason(c, s)}
}

// fixOfReason is adviseOnReason for the reasons whose way out is no operation. It returns "" if there is none.
func fixOfReason(c api.Cause, s subject) string {
	pod := s.pod
	listVolumes := inNamespace("clusterd get volumes -o wide", s.owner.Namespace)

	switch c.Reason {
	case api.ReasonCannotStart, api.ReasonImageUnavailable, api.ReasonPullRefused:
		return "" // the node ends the message with advice for the setting at fault
	case api.ReasonIdentityUnavailable:
		return "The node tries again. Check that it reaches the servers: clusterd describe node " + c.Node
	case api.ReasonMissingSecret, api.ReasonMissingConfig, api.ReasonPreviousVersion:
		return "Create it, or remove the reference to it."
	case api.ReasonMetricUnavailable:
		return MetricFix
	case api.ReasonSecretHeld:
		return SecretHeldFix
	case api.ReasonFilesTooLarge:
		return "Use fewer or smaller configs and secrets. Put large files into the image or a volume."
	case api.ReasonUnschedulable:
		// The general advice comes last: more capacity does not help a pod that is tied to a volume or a node.
		if c.VolumeProblem == api.ReasonVolumeInUse {
			return `Stop the other writer, set read_only = true for one of the mounts, use two volumes, ` +
				`or set writers = "node" for the volume.`
		}

		if c.VolumeProblem != "" {
			return "The pod starts when its volume is available. Details: " + listVolumes
		}

		if pod != nil && pod.Status.Lacks != "" {
			return "Give a node the capability " + string(pod.Status.Lacks) + ", or remove " +
				pod.Status.Lacks.Setting() + ". To see why a node lacks it: clusterd describe node NAME"
		}

		if pod != nil && pod.Spec.HostNode != "" {
			return "Only node " + pod.Spec.HostNode + " has the pod's host directory: bring the node back, or free capacity " +
				"on it. To start without that data, select another node in placement.require."
		}

		if c.DataNode != "" {
			return "Only node " + c.DataNode +
				" has the data of the pod's volume: bring the node back, or free capacity on it. Details: " +
				listVolumes
		}

		if pod != nil && pod.Status.AwaitsNode {
			return "Repair the node that is not ready, or add one. To find it: clusterd get nodes. " +
				"To see its problem and how to fix it: clusterd describe node NAME"
		}

		if pod != nil && pod.Status.AwaitsPool {
			return "Wait for the new machine. If none comes, check the script that starts the machines of the pool: " +
				"clusterd get nodepools"
		}

		if pod != nil && len(pod.Spec.Devices) > 0 {
			return "Add a node with such devices, stop a pod that has some, or lower the pod's requirements: " +
				"devices, cpu, memory and placement. For the devices in use: clusterd top nodes"
		}

		return "Add a node, free capacity, or lower the pod's requirements: cpu, memory and placement."
	case api.ReasonDeviceUnavailable, api.ReasonDeviceLost:
		return "Check the driver and the CDI files of the node: clusterd describe node " + c.Node
	case api.ReasonUnknownField:
		return "Upgrade the nodes with clusterd upgrade, or remove the attribute until then."
	case api.ReasonPreempting:
		return "No action needed: the pod starts when the pods that it displaces have stopped."
	case api.ReasonQuota:
		return "Request less, delete unused objects, or raise the quota of the namespace."
	case api.ReasonStoreFull:
		return "Delete unused objects, or give the store more space. " +
			"To see whether events fill it: clusterd get events -A"
	case api.ReasonRefused:
		return "Correct the refused field, or allow it in the namespace. The next apply tries again."
	case api.ReasonVolume:
		if c.Node != "" {
			return "Bring node " + c.Node + " back: it has the data of the volume."
		}

		return "Create the volume."
	case api.ReasonVolumeFull:
		return "Raise size of the volume, or delete files in it."
	case api.ReasonVolumeMoving:
		return "No action needed, unless the cause above asks for one. Progress: " + listVolumes
	case api.ReasonRestoring:
		return "No action needed: the pod starts when the restore has ended."
	case api.ReasonDriverPending:
		return "No action needed. Progress: " + listVolumes
	case api.ReasonMountBroken:
		return "The next pod mounts the volume again. If this recurs, check the disk of node " + c.Node +
			", or the logs of the volume's CSI driver."
	case api.ReasonDriverUnavailable, api.ReasonDriverError:
		return "Check the CSI driver's app, its logs, and the size and driver settings of the volume. Details: " +
			listVolumes
	case api.ReasonClusterPassive:
		return api.PassiveFix
	case api.ReasonStillAttached:
		return "Bring the node back, or confirm that it is off. Details: " + listVolumes
	case api.ReasonVolumeSize:
		return "If a running pod prevents the change, restart its app: the volume grows when the pod stops. " +
			"Otherwise free space on the disk of node " + c.Node + ". The node tries again."
	case api.ReasonDiskFull:
		return "Free space on the disk of the node. " +
			"The node removes unused images by itself, but not logs or scratch volumes."
	case api.ReasonNodeDead, api.ReasonNodeLeft:
		return "Start node " + c.Node +
			" again, or wait until its pods are replaced. Details: clusterd describe node " + c.Node
	case api.ReasonNotAnnounced:
		return "If this lasts longer than a few seconds, see the log of nodeagent on node " + c.Node + "."
	case api.ReasonDeadline:
		if isOfDriver(c.VolumeProblem) { // more time would not help
			return fixOfReason(api.Cause{Reason: c.VolumeProblem}, s)
		}

		const raise = "If it only needs more time, raise the deadline: update.deadline of an app, deadline of a job."
		if len(c.Log) > 0 {
			return "Correct what the cause or the log lines name, such as the port of a health check. " + raise
		}

		return raise
	}

	return ""
}

// isOfDriver reports whether a reason is a problem of a CSI volume.
func isOfDriver(reason api.Reason) bool { return api.VolumeStatus{Reason: reason}.HasDriverProblem() }

// fixOfOOM returns how to fix a kill for memory.
func fixOfOOM(c api.Cause) (fix string) {
	switch {
	case c.Borrowed:
		// The pod shared the reservation of the pod that it replaces. More memory would only make a full node fuller.
		fix = "Free memory on the node, reduce what the program uses, or set update = { surge = 0 } to stop old pods first."
	case c.NodeOOM:
		fix = "Set memory to what the program needs, so that a node reserves it, or reduce what it uses."
	default:
		fix = "Raise memory, and limits.memory if it is set, or reduce what the program uses."
	}

	return fix
}

// The ways out for an app or job that does not get the new version of a secret.
const (
	SecretFirstFix = "If this workload must get the new value first, refer to the secret by its attribute refs."
	SecretHeldFix  = "Apply the configuration of that job or app, until it succeeds. " + SecretFirstFix
)

// fixOfCheckStatus returns how to fix an HTTP check that fails with a status code, or "" if the code gives no hint.
func fixOfCheckStatus(code int) string {
	switch {
	case code == http.StatusBadRequest, code == http.StatusForbidden, code == http.StatusMisdirectedRequest:
		return "The program may accept only its own host names, as with ALLOWED_HOSTS of Django. " +
			`Send one of them in health.headers, such as headers = { Host = "shop.example.com" }.`
	case code == http.StatusUnauthorized:
		return "Check a path that needs no login, or send what the program requires in health.headers."
	case code == http.StatusNotFound:
		return "Set health.http to a path that the program has."
	case code >= 300 && code <= 399:
		return "Check a path that does not redirect, or make the program trust the header X-Forwarded-Proto. " +
			"If it redirects to its own host name, send that as Host in health.headers."
	}

	return ""
}

// isPinnedBy reports whether c is the loss of a pod's node, and the pod is not replaced without an operator.
func isPinnedBy(c api.Cause, pod *api.Pod) bool {
	isGone := c.Reason == api.ReasonNodeDead || c.Reason == api.ReasonNodeLeft
	isWaiting := pod.Status.Reason == api.ReasonUnreachable && !pod.Status.Phase.HasEnded()

	// A pod that stops when its node is isolated needs no operator: it is replaced once the node's right to run it,
	// the run lease, has expired (decision 37). A cause that names a pod is about that pod, and not about the node.
	return isGone && isWaiting && c.Pod == "" && c.Node == pod.Spec.Node && pod.Spec.OnIsolation != api.StopIsolated
}

// isNodeLoss reports whether a pod was lost together with its node.
func isNodeLoss(r api.Reason) bool {
	switch r {
	case api.ReasonNodeDead, api.ReasonNodeSilent, api.ReasonNodeDeleted, api.ReasonNodeLeft, api.ReasonAgentDown:
		return true
	}

	return false
}
