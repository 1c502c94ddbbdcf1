package inspect

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/shortname"
)

// resolveService returns the service that the pods of a namespace reach by a DNS name, or nil if the name is one
// outside the cluster. Like their search list, it tries their own namespace first.
func resolveService(ctx context.Context, c *client.Client, name, namespace string) (*api.Service, error) {
	labels := strings.Split(name, ".")

	isFull := len(labels) > 2 && labels[len(labels)-1] == "svc"
	if isFull {
		labels = labels[:len(labels)-1]
	} else if service, err := findService(ctx, c, namespace, labels); service != nil || isFailure(err) {
		return service, err
	}

	last := labels[len(labels)-1]
	if len(labels) == 1 || !isFull && shortname.IsForeign(last, namespace) {
		return nil, nil
	}

	service, err := findService(ctx, c, last, labels[:len(labels)-1])

	switch {
	case api.Is(err, api.Denied): // as an outside name, it would seem to be allowed
		return nil, fmt.Errorf("%s may be a service, so name its app, as in %s/NAME: %w", name, last, err)
	case err == nil && service == nil && isFull:
		return nil, api.Errorf(api.NotFound, "no service has the name %s", name)
	}

	return service, err
}

// isFailure reports whether a request has failed for another reason than missing rights.
func isFailure(err error) bool { return err != nil && !api.Is(err, api.Denied) }

// findService returns the service of a namespace that has a name such as db, or db-0.db for one of its pods, or nil.
func findService(ctx context.Context, c *client.Client, namespace string, labels []string) (*api.Service, error) {
	if len(labels) > 2 || api.CheckName(namespace) != nil {
		return nil, nil
	}

	services, _, err := client.Of(c, api.Services).List(ctx, namespace, nil)
	name := labels[len(labels)-1]

	for _, s := range services {
		hasName := s.Meta.Name == name || slices.Contains(s.Spec.Aliases, name)
		hasPod := len(labels) == 1 || labels[0] == "tasks" || findAppOfMember(s, labels[0]) != ""

		if hasName && hasPod {
			return s, nil
		}
	}

	return nil, err
}

// findAppOfMember returns the app of a service that has a member with a name such as db-0, or "".
func findAppOfMember(s *api.Service, member string) string {
	app, ordinal, _ := strings.CutLast(member, "-")
	if _, err := strconv.Atoi(ordinal); err != nil || !slices.Contains(s.Spec.ListApps(), app) {
		return ""
	}

	return app
}
