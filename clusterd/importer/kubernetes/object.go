package kubernetes

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Kinds of Kubernetes that have a counterpart.
const (
	kindNamespace     = "Namespace"
	kindConfigMap     = "ConfigMap"
	kindSecret        = "Secret"
	kindClaim         = "PersistentVolumeClaim"
	kindAccount       = "ServiceAccount"
	kindDeployment    = "Deployment"
	kindReplicaSet    = "ReplicaSet"
	kindStatefulSet   = "StatefulSet"
	kindDaemonSet     = "DaemonSet"
	kindJob           = "Job"
	kindCronJob       = "CronJob"
	kindPod           = "Pod"
	kindAutoscaler    = "HorizontalPodAutoscaler"
	kindBudget        = "PodDisruptionBudget"
	kindService       = "Service"
	kindIngress       = "Ingress"
	kindNetworkPolicy = "NetworkPolicy"
)

// counterparts has the kinds that are translated, each with the kind that it becomes. That is empty for
// those that become attributes of other objects.
var counterparts = map[string]string{
	kindNamespace:     api.Namespaces.Name,
	kindConfigMap:     api.Configs.Name,
	kindSecret:        api.Secrets.Name,
	kindClaim:         api.Volumes.Name,
	kindDeployment:    api.Apps.Name,
	kindReplicaSet:    api.Apps.Name,
	kindStatefulSet:   api.Apps.Name,
	kindDaemonSet:     api.Apps.Name,
	kindPod:           api.Apps.Name,
	kindJob:           api.Jobs.Name,
	kindCronJob:       api.Jobs.Name,
	kindService:       api.Services.Name,
	kindAccount:       "",
	kindAutoscaler:    "",
	kindBudget:        "",
	kindIngress:       "",
	kindNetworkPolicy: "",
}

// builtinGroups are the API groups of these kinds. Custom resources can have the same kinds.
var builtinGroups = []string{"", "apps", "batch", "autoscaling", "policy", "extensions", "networking.k8s.io"}

// id identifies an object of the input.
type id struct{ kind, namespace, name string }

// object is an object of the input. Its YAML nodes track which of them were used: Use marks a subtree that needs no
// counterpart, and Peek is a Get without any effect on what is reported.
type object struct {
	id
	root        *node
	ref         api.Ref // of its counterpart
	counterpart api.Any // nil until it is added, and if it is left out

	values map[string]string // of a ConfigMap or Secret, by key
}

func (o *object) position() importer.Position {
	return importer.Position{File: o.root.File, Line: o.root.Line}
}

func (o *object) annotation(key string) *node { return o.root.Get("metadata", "annotations", key) }

// leaveOut reports that the whole object has no counterpart.
func (o *object) leaveOut(format string, args ...any) {
	o.leaveOutRisk(importer.RiskBehavior, format, args...)
}

func (o *object) leaveOutRisk(risk importer.Risk, format string, args ...any) {
	cmp.Or(o.root.Peek("kind"), o.root).ReportRisk(risk, format, args...)
	o.root.Use()
}

// require returns the value at a path of keys. It is a failure if that is not set.
func require(n *node, keys ...string) *node {
	for _, key := range keys {
		child := n.Get(key)
		if n != nil && !child.IsSet() {
			n.Fail("must have %s", key)
			return nil
		}

		n = child
	}

	return n
}

var (
	kindSyntax = regexp.MustCompile(`^[A-Z][A-Za-z0-9]{0,62}$`)
	nameSyntax = regexp.MustCompile(`^[a-z0-9][a-z0-9.-]{0,252}$`)
)

// readDocument adds an object, or the items of a list. Those of a typed list, such as PodList, can omit
// their kind, which is then itemKind.
func (c *converter) readDocument(root *node, itemKind string) {
	kind := cmp.Or(root.Get("kind").Text(), itemKind)
	version := root.Get("apiVersion").Text()

	// Only an item of a typed list may omit its apiVersion.
	lacksVersion := version == "" && itemKind == ""
	if !kindSyntax.MatchString(kind) || lacksVersion {
		root.Fail("is not an object of Kubernetes: it must have apiVersion and kind, such as apps/v1 and Deployment")
		return
	}

	if listed, isList := strings.CutSuffix(kind, "List"); isList && root.Peek("items") != nil {
		for _, item := range root.Get("items").Items() {
			c.readDocument(item, listed)
		}

		return
	}

	c.documents = append(c.documents, root)

	o := &object{id: id{kind: kind}, root: root}
	group := strings.TrimSuffix(version[:strings.LastIndex(version, "/")+1], "/")

	if _, isTranslated := counterparts[kind]; isTranslated && slices.Contains(builtinGroups, group) {
		c.readObject(o)
	} else {
		c.reportKind(o, group)
	}
}

func (c *converter) readObject(o *object) {
	metadata := require(o.root, "metadata")

	// The final Get finds no further name. Unlike Peek, it records a failure if metadata is not a mapping.
	name := cmp.Or(metadata.Peek("name"), metadata.Peek("generateName"), metadata.Get("name"))
	namespace := metadata.Get("namespace")

	o.name = name.Text()
	if o.kind != kindNamespace {
		o.namespace = cmp.Or(namespace.Text(), c.namespace)
	}

	switch first := c.byID[o.id]; {
	case !nameSyntax.MatchString(o.name):
		cmp.Or(name, metadata).Fail("must have a name of lower-case letters, digits, dashes and dots")
	case o.namespace != "" && !nameSyntax.MatchString(o.namespace):
		cmp.Or(namespace, metadata).Fail("the namespace must have only lower-case letters, digits and dashes")
	case first != nil:
		name.Fail("%s %s is also declared at %s: remove or rename one of them", o.kind, o.name, first.position())
	default:
		c.byID[o.id] = o
		c.objects = append(c.objects, o)
	}

	useDefaults(o.root) // keys that are empty or have their default are not reported
}

// selectObjects removes the objects that must not be created: those that Kubernetes creates itself, and
// hooks that are not part of an installation.
func (c *converter) selectObjects() {
	var selected []*object

	for _, o := range c.objects {
		switch {
		case c.isGenerated(o):
			c.skip(o.root)
		case !isInstalled(o):
			o.leaveOut("left out: this Helm hook runs at no installation or upgrade; run it from your pipeline")
		default:
			selected = append(selected, o)
			c.skipMetadata(o.root.Get("metadata"))
			c.skip(o.root.Get("status"))
		}
	}

	c.objects = selected
	clear(c.byID)

	for _, o := range selected {
		c.byID[o.id] = o
	}
}

// isGenerated reports whether Kubernetes or Helm creates an object, or another object of the input does.
func (c *converter) isGenerated(o *object) bool {
	switch o.kind {
	case kindService:
		return o.namespace == defaultNamespace && o.name == "kubernetes"
	case kindConfigMap:
		return o.name == "kube-root-ca.crt"
	case kindSecret:
		return o.root.Get("type").Text() == "helm.sh/release.v1"
	case kindClaim:
		return c.isClaimOfOrdinal(o)
	}

	// A workload such as a Deployment creates its pods again after the import. If the owner is not in the input, or is
	// no workload, nothing would create the object, so it stays.
	for _, owner := range o.root.Get("metadata", "ownerReferences").Items() {
		kind := owner.Get("kind").Text()
		if c.byID[id{kind, o.namespace, owner.Get("name").Text()}] != nil && isWorkload(o.kind) && isWorkload(kind) {
			return true
		}
	}

	return false
}

var ordinalSuffix = regexp.MustCompile(`-\d+$`)

// isClaimOfOrdinal reports whether a StatefulSet of the input creates the claim, as <template>-<set>-<ordinal>.
func (c *converter) isClaimOfOrdinal(claim *object) bool {
	base := ordinalSuffix.ReplaceAllString(claim.name, "")

	for _, set := range c.list(kindStatefulSet) {
		for _, template := range set.root.Get("spec", "volumeClaimTemplates").Items() {
			name := template.Get("metadata", "name").Text() + "-" + set.name

			// If base is the whole name, the claim has no ordinal and only resembles those of the set.
			if set.namespace == claim.namespace && base == name && base != claim.name {
				return true
			}
		}
	}

	return false
}

// chooseNames gives each object the name of its counterpart. Valid names come first, so that they stay.
func (c *converter) chooseNames() {
	for _, isValid := range []bool{true, false} {
		for _, o := range c.objects {
			if (api.CheckName(o.name) == nil) == isValid && counterparts[o.kind] != "" {
				c.chooseName(o)
			}
		}
	}

	c.reportMissingNamespaces()
}

func (c *converter) chooseName(o *object) {
	o.ref = api.Ref{Kind: counterparts[o.kind], Namespace: c.mapNamespace(o.namespace), Name: o.name}

	policy := o.root.Peek("spec").Peek("restartPolicy")
	if o.kind == kindPod && policy.IsSet() && policy.Text() != "Always" {
		o.ref.Kind = api.Jobs.Name
	}

	// The objects in a namespace find its name through MapName, and must get the same one.
	if o.kind == kindNamespace {
		o.ref.Name = c.result.MapName(o.ref)
	} else {
		o.ref.Name = c.result.ChooseName(o.ref)
	}

	if o.ref.Name != o.name {
		c.result.Report(o.position(), "%s %s is named %s, because its name is taken or not valid here: "+
			"change what refers to it from outside", o.kind, o.name, o.ref.Name)
	}
}

// mapNamespace returns the namespace of counterparts. It is empty for the default one, so that the provider decides.
func (c *converter) mapNamespace(namespace string) string {
	if namespace == "" || namespace == defaultNamespace {
		return ""
	}

	return c.result.MapName(api.Namespaces.Ref("", namespace))
}

// reportMissingNamespaces reports objects without a namespace among those of another one, as many charts have them.
func (c *converter) reportMissingNamespaces() {
	isElsewhere := func(o *object) bool { return o.namespace != "" && o.namespace != c.namespace }

	other := slices.IndexFunc(c.objects, isElsewhere)
	for _, o := range c.objects {
		if other >= 0 && o.kind != kindNamespace && !o.root.Get("metadata", "namespace").IsSet() {
			c.result.Report(o.position(), "has no namespace, and finds no objects of namespace %s: "+
				"if it belongs there, import with --namespace %[1]s", c.objects[other].namespace)
		}
	}
}

// findName returns the name of the counterpart of an object, which need not be in the input.
func (c *converter) findName(kind, namespace, name string) string {
	if o := c.byID[id{kind, namespace, name}]; o != nil {
		return o.ref.Name
	}

	return c.result.MapName(api.Ref{Kind: counterparts[kind], Namespace: c.mapNamespace(namespace), Name: name})
}

func (c *converter) convertNamespace(o *object) {
	c.skip(o.root.Get("spec"))

	for _, label := range o.root.Get("metadata", "labels").Entries() {
		if label.Name == "pod-security.kubernetes.io/enforce" {
			label.Report("left out: pods have only the privileges that their namespace allows; " +
				"for the level restricted, set allow = { root = false } there")
		}
	}

	// Every cluster has the default namespace already.
	if o.name != defaultNamespace {
		c.add(o, api.Namespaces.Make())
	}
}
