package service

import (
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// selectByRole returns the pods that have the role of a service, and the sorted addresses of those that certainly
// lack it. A pod whose claim is in doubt, because its node is dead and no other pod has one, is in neither.
func selectByRole(service api.ServiceSpec, pods []*api.Pod) (selected []*api.Pod, excluded []string) {
	if !service.SelectsRole() {
		return pods, nil
	}

	primary := api.FindPrimary(pods)

	for _, pod := range pods {
		claims := pod.Status.Primary != nil

		hasRole := pod == primary
		lacksRole := !claims || primary != nil

		if service.Pods == api.PodsStandby {
			hasRole = !claims && pod.Spec.ChecksPrimary()
			lacksRole = pod == primary
		}

		switch {
		case hasRole:
			selected = append(selected, pod)
		case lacksRole && pod.Status.IP != "" && !pod.Status.Phase.HasEnded():
			excluded = append(excluded, pod.Status.IP)
		}
	}

	slices.Sort(excluded)

	return selected, excluded
}

// describeMissingRole returns why no pod of an app has the role of a service.
func describeMissingRole(role string, app *api.App) string {
	if !app.Effective.ChecksPrimary() {
		return fmt.Sprintf("app %s has no %s, because it lacks health.primary: add that check, or remove pods",
			app.Meta.Name, role)
	}

	return fmt.Sprintf("app %s has no ready %s", app.Meta.Name, role)
}
