package admission

import (
	"cmp"
	"encoding/json"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Rules are what the API server does for one kind beyond storing its objects, like a registry strategy of
// Kubernetes. All fields are optional. In their functions, old is the stored object or nil, and o is its next version.
type Rules struct {
	// authorize checks permissions that depend on the spec.
	authorize func(t *Txn, old *state.Object, in *Write) error
	// prepare returns the write to store, before it is compared with old. It must not change in.
	prepare func(t *Txn, old *state.Object, in *Write) (*Write, error)
	// admit checks a changed spec, completes the effective spec in in.Typed, and reserves what it needs.
	admit admitFunc
	// replace makes o start over when Terraform replaces its resource, or refuses that.
	replace func(t *Txn, o *state.Object) error
	// isRecreated lets controllers create objects in a namespace that is being deleted, such as the volumes of an app
	// that has not stopped yet. Kinds that only the system writes (Info.Derived) always allow that.
	isRecreated bool

	// charge completes the quota request of an object, which starts with the result of api.ChargeOf.
	charge func(t *Txn, quota *api.Quota, old *state.Object, typed api.Any, r *quotaRequest) error
	// workload is set if the objects create pods.
	workload *workloadRules

	// admitReport checks a status from a node. Without it, no node can write the status.
	admitReport statusFunc
	// admitParts check parts of the status by name, whoever writes them. A part is a field that is written on its own,
	// such as "data" of a volume.
	admitParts map[string]statusFunc
	// partVerbs has the permissions for the parts that users write. All others require api.VerbStatus.
	partVerbs map[string]api.Verb
	// checkStatus checks a changed status after it was merged with its parts.
	checkStatus func(t *Txn, old, o *state.Object, part string) error

	// keep handles the deletion of an object that must stay, and returns false for all others.
	keep func(t *Txn, old *state.Object, d Deletion) (isKept bool, err error)
	// findObstacle returns why neither o nor its namespace can be deleted, or "".
	findObstacle func(t *Txn, o *state.Object) string
	// checkDeletion runs instead of checkObstacles, which it must call itself if the kind has deletion_protection.
	// With removeNow, nothing is left for a controller to clean up.
	checkDeletion func(t *Txn, old *state.Object, d Deletion) (removeNow bool, err error)
	// release frees what an object has reserved, when it is removed.
	release func(t *Txn, old *state.Object, typed api.Any) error
	// canSkipMark allows the final deletion of an object that is not marked as being deleted.
	canSkipMark bool
	// hasNoEvents is set if no events are stored about the objects.
	hasNoEvents bool
	// ContainsObjects is set if objects of the kind contain others. A deletion with force deletes those too.
	ContainsObjects bool

	// observe reads what plan needs in the transaction of a planned write.
	observe func(t *Txn, in *Write, run *dryRun) error
	// plan adds the warnings and effects of a write that would be accepted.
	plan planFunc

	// EncodeBrief appends an object to buffer for lists and watches with view=brief.
	EncodeBrief func(o *state.Object, buffer []byte) []byte
	// BriefDoc describes view=brief in the OpenAPI document.
	BriefDoc string
}

type (
	admitFunc func(t *Txn, old, o *state.Object, in *Write) error
	// statusFunc returns what is stored of a status.
	statusFunc func(t *Txn, old *state.Object, status json.RawMessage) (json.RawMessage, error)
)

// admitTyped adapts a check that takes the Go type of its kind.
func admitTyped[O api.Any](admit func(t *Txn, old *state.Object, next O) error) admitFunc {
	return func(t *Txn, old, _ *state.Object, in *Write) error { return admit(t, old, in.Typed.(O)) }
}

// teamAccess is what the default roles may do with a kind.
type teamAccess int

const (
	noAccess teamAccess = iota
	teamsRead
	teamsDeploy
)

var noRules Rules

// registered has the kinds that have rules, or that teams use.
var registered = []struct {
	kind   api.AnyKind
	access teamAccess
	rules  *Rules
}{
	{api.Apps, teamsDeploy, &appRules},
	{api.Jobs, teamsDeploy, &jobRules},
	{api.Services, teamsDeploy, &serviceRules},
	{api.Routes, teamsDeploy, &routeRules},
	{api.Configs, teamsDeploy, &configRules},
	{api.Secrets, teamsDeploy, &secretRules},
	{api.Volumes, teamsDeploy, &volumeRules},
	{api.Namespaces, teamsRead, &namespaceRules},
	{api.Pods, teamsRead, &podRules},
	{api.EndpointSlices, teamsRead, &noRules},
	{api.Images, teamsRead, &imageRules},
	{api.Contents, teamsRead, &contentRules},
	{api.EventRings, teamsRead, &Rules{hasNoEvents: true}},
	{api.Networks, noAccess, &networkRules},
	{api.Nodes, noAccess, &nodeRules},
	{api.NodePools, noAccess, &nodePoolRules},
	{api.Servers, noAccess, &serverRules},
	{api.Roles, noAccess, &roleRules},
	{api.Tokens, noAccess, &tokenRules},
	{api.Logins, noAccess, &loginRules},
	{api.Notifications, noAccess, &noRules},
}

var rulesByKind, pluralsByAccess = func() (map[*state.Kind]*Rules, map[teamAccess][]string) {
	rules := map[*state.Kind]*Rules{}
	plurals := map[teamAccess][]string{}

	for _, r := range registered {
		rules[state.KindOf(r.kind)] = r.rules
		plurals[r.access] = append(plurals[r.access], r.kind.Info().Plural)
	}

	return rules, plurals
}()

// RulesOf returns the rules of a kind, which are empty if it is not registered.
func RulesOf(k *state.Kind) *Rules { return cmp.Or(rulesByKind[k], &noRules) }
