package deletion

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// checkUnused returns an error if an object is in use: a config, secret or volume that an
// app or job uses, a namespace that is not empty, a node that is alive or has the only
// copy of a volume's data.
func checkUnused(ctx context.Context, cl *client.Client, o api.Any) error {
	if n, ok := o.(*api.Node); ok {
		if err := checkNodeGone(n); err != nil {
			return err
		}

		return checkNoVolumeData(ctx, cl, n)
	}

	if o.GetMeta().IsDeleting() {
		return nil // it was checked before
	}

	ref := o.Ref()

	var consequence string
	switch ref.Kind {
	case api.Namespaces.Name:
		return checkEmpty(ctx, cl, ref)
	case api.Configs.Name, api.Secrets.Name:
		consequence = "They would keep its last version"
	case api.Volumes.Name:
		consequence = "Its data would be lost and their pods would stop"
	default:
		return nil
	}

	users, err := listUsers(ctx, cl, ref)
	if err != nil {
		return fmt.Errorf("cannot check whether %s is in use; to delete it anyway, use --force: %w", ref, err)
	}

	if len(users) == 0 {
		return nil
	}

	if slices.ContainsFunc(users, func(user string) bool { return strings.HasPrefix(user, "route/") }) {
		consequence += ". Routes keep only a certificate: without their users or authorities, they refuse requests"
	}

	return fmt.Errorf("%s is used by %s. %s. Remove it from them first, or use --force",
		ref, strings.Join(users, ", "), consequence)
}

// checkNodeGone returns an error if a node may still run pods.
// A node that is still joining passes like a dead one, because it has never been ready to run any.
func checkNodeGone(n *api.Node) error {
	switch v := n.Status.Health.Verdict; v {
	case api.VerdictReady, api.VerdictNotReady, api.VerdictAgentDown, api.VerdictPartitioned:
		return fmt.Errorf("node %[1]s is %[2]s: deleting it stops its pods, "+
			"and the machine needs a new join token to come back. "+
			"To only keep new pods away, run clusterd node cordon %[1]s. "+
			"To delete it, run nodeagent leave on the machine first, or use --force",
			n.Meta.Name, v)
	}

	return nil
}

// checkNoVolumeData returns an error if a node has the only copy of a volume's data.
func checkNoVolumeData(ctx context.Context, cl *client.Client, n *api.Node) error {
	volumes, _, err := client.Of(cl, api.Volumes).List(ctx, "", client.By("node", n.Meta.Name))
	if err != nil {
		return err
	}

	var names []string
	for _, v := range volumes {
		names = append(names, v.Meta.Namespace+"/"+v.Meta.Name)
	}

	// Data that belongs to no volume of the cluster counts, too, unless a user has given it up.
	for _, stored := range n.Status.Volumes.Orphaned {
		switch {
		case stored.Replaced:
			names = append(names, stored.Namespace+"/"+stored.Name+" (replaced)")
		case !stored.Deleting:
			names = append(names, stored.ID+" (orphaned)")
		}
	}

	if len(names) == 0 {
		return nil
	}

	return fmt.Errorf("node %s has the only copy of the data of volume %s: deleting the node loses it permanently. "+
		"Keep the node if the machine may come back. If not, restore the backups that exist with "+
		"clusterd volume restore, and then use --force", n.Meta.Name, strings.Join(names, ", "))
}

func checkEmpty(ctx context.Context, cl *client.Client, ref api.Ref) error {
	contained, err := client.ListContained(ctx, cl, ref.Name)
	if err != nil {
		return fmt.Errorf("cannot list the objects in %s; to delete it with all of them, use --force: %w", ref, err)
	}

	if len(contained) == 0 {
		return nil
	}

	return fmt.Errorf("%s is not empty. Deleting it also deletes %s: %s. To delete all of them, use --force",
		ref, explain.FormatKindCounts(contained), explain.FormatObjectNames(contained))
}

// listUsers returns the apps, jobs, routes and volumes that use a config, secret or volume, and the namespaces that use
// a secret for image pulls or backups. It leaves out routes, volumes and namespaces if the user may not read them.
func listUsers(ctx context.Context, cl *client.Client, ref api.Ref) (users []string, err error) {
	if ref.Kind == api.Secrets.Name {
		namespace, err := client.Of(cl, api.Namespaces).Get(ctx, "", ref.Namespace)
		if err == nil && api.Deref(namespace.Effective.Defaults).PullSecret == ref.Name {
			users = append(users, "namespace/"+ref.Namespace)
		}

		namespaces, _, err := client.Of(cl, api.Namespaces).List(ctx, "", nil)
		if err != nil && !api.Is(err, api.Denied) {
			return nil, err
		}

		for _, other := range namespaces {
			if api.Deref(other.Spec.Backup).Secret == (api.SecretRef{Namespace: ref.Namespace, Name: ref.Name}) {
				users = append(users, "namespace/"+other.Meta.Name)
			}
		}

		volumes, _, err := client.Of(cl, api.Volumes).List(ctx, ref.Namespace, nil)
		if err != nil && !api.Is(err, api.Denied) {
			return nil, err
		}

		for _, v := range volumes {
			if slices.Contains(v.Effective.SecretNames(ref.Namespace), ref.Name) {
				users = append(users, "volume/"+v.Meta.Name)
			}
		}
	}

	if ref.Kind != api.Volumes.Name {
		routes, _, err := client.Of(cl, api.Routes).List(ctx, ref.Namespace, nil)
		if err != nil && !api.Is(err, api.Denied) {
			return nil, err
		}

		for _, route := range routes {
			if isUsedByRoute(route.Effective, ref) {
				users = append(users, "route/"+route.Meta.Name)
			}
		}
	}

	apps, _, err := client.Of(cl, api.Apps).List(ctx, ref.Namespace, nil)
	if err != nil {
		return nil, err
	}

	for _, a := range apps {
		// A sleeping app has no pods, but needs its volumes when it wakes.
		if usesObject(a.Effective.PodTemplate, ref, api.DesiredAwake(a)) {
			users = append(users, "app/"+a.Meta.Name)
		}
	}

	jobs, _, err := client.Of(cl, api.Jobs).List(ctx, ref.Namespace, nil)
	if err != nil {
		return nil, err
	}

	for _, j := range jobs {
		// The number of replicas is 0, because only stateful apps have a volume for each replica.
		if usesObject(j.Effective.PodTemplate, ref, 0) {
			users = append(users, "job/"+j.Meta.Name)
		}
	}

	return users, nil
}

// isUsedByRoute reports whether a route names a config or secret for its certificate, users or authorities.
func isUsedByRoute(route api.RouteSpec, ref api.Ref) bool {
	for _, use := range route.TrustUses() {
		for _, of := range use.Sources() {
			if api.ContentRef(ref.Namespace, of) == ref {
				return true
			}
		}
	}

	return ref == api.Secrets.Ref(ref.Namespace, api.Deref(route.TLS).Secret)
}

// usesObject reports whether a template uses a config, secret or volume. A stateful app
// has a volume for each of its replicas.
func usesObject(t api.PodTemplate, ref api.Ref, replicas int) bool {
	// An app that is a CSI driver names a secret with the credentials for its volumes.
	if ref == api.Secrets.Ref(ref.Namespace, api.Deref(t.Driver).Secret) {
		return true
	}

	if ref.Kind != api.Volumes.Name {
		return slices.ContainsFunc(t.ContentUses(), func(u api.ContentUse) bool {
			return api.ContentRef(ref.Namespace, u.Of) == ref
		})
	}

	return slices.Contains(t.VolumeNames(replicas), ref.Name)
}
