package upgrade

import (
	"context"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// listAppsOn returns the apps that have ready pods on a node.
func (o operator) listAppsOn(ctx context.Context, node string) (apps []*api.App, err error) {
	pods, _, err := client.Of(o.client, api.Pods).List(ctx, "", client.By("node", node))
	if err != nil {
		return nil, err
	}

	for _, pod := range pods {
		isListed := slices.ContainsFunc(apps, func(app *api.App) bool {
			return app.Meta.Namespace == pod.Meta.Namespace && app.Meta.Name == pod.Spec.App
		})
		if pod.Spec.App == "" || !pod.Status.Ready || isListed {
			continue
		}

		app, err := client.Of(o.client, api.Apps).Get(ctx, pod.Meta.Namespace, pod.Spec.App)

		switch {
		case err == nil:
			apps = append(apps, app)
		case !api.Is(err, api.NotFound):
			return nil, err
		}
	}

	return apps, nil
}

// forceAdvice ends the error of a command that a quorum stops.
const forceAdvice = "bring the members back, or go on and risk the quorum with --force"

// checkQuorums returns an error if a stateful app cannot spare its member on a node.
func (o operator) checkQuorums(ctx context.Context, node string) error {
	pods, _, err := client.Of(o.client, api.Pods).List(ctx, "", client.By("node", node))
	if err != nil {
		return err
	}

	pods = slices.DeleteFunc(
		pods,
		func(pod *api.Pod) bool { return pod.Spec.Ordinal == nil || pod.Status.Phase.HasEnded() },
	)
	if len(pods) == 0 {
		return nil
	}

	all, _, err := client.Of(o.client, api.Nodes).List(ctx, "", nil)
	if err != nil {
		return err
	}

	nodes := map[string]*api.Node{}
	for _, n := range all {
		nodes[n.Meta.Name] = n
	}

	for _, pod := range pods {
		app, err := client.Of(o.client, api.Apps).Get(ctx, pod.Meta.Namespace, pod.Spec.App)
		if api.Is(err, api.NotFound) {
			continue
		}

		if err != nil {
			return err
		}

		members, _, err := client.Of(o.client, api.Pods).List(ctx, pod.Meta.Namespace, client.By("app", pod.Spec.App))
		if err != nil {
			return err
		}

		if risk := api.DescribeQuorumRisk(app, pod, members, nodes); risk != "" {
			return fmt.Errorf("%s: %s", risk, forceAdvice)
		}
	}

	return nil
}

// awaitApps waits until each app has as many ready pods as before, or as it needs now.
func (o operator) awaitApps(ctx context.Context, before []*api.App) error {
	for _, previous := range before {
		err := o.Await(ctx, func(ctx context.Context) (string, error) {
			app, err := client.Of(o.client, api.Apps).Get(ctx, previous.Meta.Namespace, previous.Meta.Name)
			if api.Is(err, api.NotFound) {
				return "", nil // "" ends the wait; a text says what Await still waits for
			}

			if err != nil {
				return "", err
			}

			want := min(previous.Status.Ready, api.Desired(app))
			if app.Status.Ready >= want {
				return "", nil
			}

			return fmt.Sprintf("the pods of an app, of which %d are ready instead of %d: see clusterd why app/%s -n %s",
				app.Status.Ready, want, app.Meta.Name, app.Meta.Namespace), nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// checkPodsOn is a condition for Await. It returns "" if all pods of apps on a node are ready, except those that stop.
// Otherwise it returns what to wait for.
func (o operator) checkPodsOn(ctx context.Context, node string) (string, error) {
	pods, _, err := client.Of(o.client, api.Pods).List(ctx, "", client.By("node", node))
	if err != nil {
		return "", err
	}

	for _, pod := range pods {
		isEnding := pod.Meta.IsDeleting() || pod.Status.Phase.HasEnded()
		if pod.Spec.App != "" && !pod.Status.Ready && !isEnding {
			return fmt.Sprintf(
				"a pod to be ready: see clusterd why pod/%s -n %s",
				pod.Meta.Name,
				pod.Meta.Namespace,
			), nil
		}
	}

	return "", nil
}
