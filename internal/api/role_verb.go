package api

import (
	"slices"
	"strings"
)

// Verb is an action on objects of a kind. Roles allow verbs, and the audit log records them.
type Verb string

// The verbs.
const (
	VerbRead     Verb = "read"     // get, list, watch, explain, and read resource usage
	VerbPlan     Verb = "plan"     // compute the effects of a write; write includes it
	VerbWrite    Verb = "write"    // create objects, and replace their spec
	VerbDelete   Verb = "delete"   // request the deletion of objects
	VerbFinalize Verb = "finalize" // remove objects whose deletion was requested
	VerbStatus   Verb = "status"   // replace the status
	VerbReport   Verb = "report"   // report events
	VerbLogs     Verb = "logs"     // read the logs of pods, and the logs and profiles of nodes and servers
	VerbExec     Verb = "exec"     // run commands in pods
	VerbConnect  Verb = "connect"  // connect to ports of pods
	VerbMove     Verb = "move"     // move pods to other nodes
	VerbBind     Verb = "bind"     // assign pods to nodes
	VerbLoad     Verb = "load"     // load images into a namespace, and remove them
	VerbJoin     Verb = "join"     // join machines as nodes or servers
	VerbRotate   Verb = "rotate"   // rotate the keys that members share
	VerbSnapshot Verb = "snapshot" // download a snapshot of the whole cluster
	VerbMaintain Verb = "maintain" // install versions on nodes and servers, reboot nodes, and activate a cluster
	VerbPreview  Verb = "preview"  // create, change and delete the namespaces that are previews; it includes plan
	VerbPause    Verb = "pause"    // pause and resume namespaces
)

// Verbs that only the audit log has. They need no permission.
const (
	VerbLogin  Verb = "login" // get or renew a token of a login
	VerbLogout Verb = "logout"
)

// commonVerbs apply to all kinds.
var commonVerbs = []Verb{VerbRead, VerbPlan, VerbWrite, VerbDelete, VerbFinalize, VerbStatus, VerbReport}

// verbs are all verbs.
var verbs = slices.Concat(commonVerbs, []Verb{
	VerbLogs, VerbExec, VerbConnect, VerbMove, VerbBind, VerbLoad, VerbJoin, VerbRotate, VerbSnapshot, VerbPreview,
	VerbMaintain, VerbPause,
})

// VerbsOf returns the verbs that apply to objects of a kind.
func VerbsOf(k Info) []Verb {
	all := slices.Clone(commonVerbs)
	switch k.Name {
	case Pods.Name:
		all = append(all, VerbLogs, VerbExec, VerbConnect, VerbMove, VerbBind)
	case Namespaces.Name:
		all = append(all, VerbPreview, VerbPause)
	case Images.Name:
		all = append(all, VerbLoad)
	case Nodes.Name:
		all = append(all, VerbLogs, VerbJoin, VerbMaintain)
	case Servers.Name:
		all = append(all, VerbLogs, VerbJoin, VerbRotate, VerbSnapshot, VerbMaintain)
	}

	return all
}

func formatVerbs(all []Verb) string {
	words := make([]string, len(all))
	for i, v := range all {
		words[i] = string(v)
	}

	return strings.Join(words, ", ")
}
