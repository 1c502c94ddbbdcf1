//go:build linux

package main

import (
	"context"
	"errors"
	"net/http"
	"slices"
)

const (
	kubernetesNamespace = "/api/v1/namespaces/default/"
	deployments         = "/apis/apps/v1/namespaces/default/deployments"
)

// kubernetesObject has the fields of nodes, pods and Deployments that a view needs.
type kubernetesObject struct {
	Metadata struct {
		Name              string
		Generation        int64
		DeletionTimestamp string
	}
	Spec struct {
		podSpec

		Taints   []struct{}
		Replicas int
		Template struct{ Spec podSpec }
	}
	Status struct {
		Conditions         []condition
		ObservedGeneration int64
		Replicas           int
		UpdatedReplicas    int
		AvailableReplicas  int
	}
}

type podSpec struct {
	NodeName   string
	Containers [1]struct{ Image string }
}

type condition struct{ Type, Status string }

func (o kubernetesObject) name() string { return o.Metadata.Name }

func (o kubernetesObject) isReady() bool {
	return slices.Contains(o.Status.Conditions, condition{"Ready", "True"}) && o.Metadata.DeletionTimestamp == ""
}

// isReadyNode reports whether a node can take pods. A new node keeps its not-ready taint for a moment after it is
// Ready.
func (o kubernetesObject) isReadyNode() bool { return o.isReady() && len(o.Spec.Taints) == 0 }

func (o kubernetesObject) toPod() pod {
	return pod{image: o.Spec.Containers[0].Image, node: o.Spec.NodeName, isReady: o.isReady()}
}

// toRollout has the condition of `kubectl rollout status`.
func (o kubernetesObject) toRollout() rollout {
	status, want := o.Status, o.Spec.Replicas
	isCurrent := status.ObservedGeneration == o.Metadata.Generation
	isUpdated := status.UpdatedReplicas == want && status.Replicas == want && status.AvailableReplicas == want

	return rollout{image: o.Spec.Template.Spec.Containers[0].Image, replicas: want, isComplete: isCurrent && isUpdated}
}

func (c *kubernetesCluster) watchers(v *view) []func(context.Context) {
	return []func(context.Context){
		newWatcher(c.api, "/api/v1/nodes", &v.nodes, kubernetesObject.isReadyNode),
		newWatcher(c.api, kubernetesNamespace+"pods", &v.pods, kubernetesObject.toPod),
		newWatcher(c.api, deployments, &v.rollouts, kubernetesObject.toRollout),
	}
}

var containerResources = object{
	"requests": object{"cpu": appCPU, "memory": appMemory},
	"limits":   object{"memory": appMemory},
}

func (c *kubernetesCluster) putApp(ctx context.Context, a app) error {
	probe := object{"httpGet": object{"path": healthPath, "port": 80}}
	container := object{"name": a.name, "image": a.image, "readinessProbe": probe, "resources": containerResources}
	spec := object{"containers": []object{container}}

	if a.startDelay > 0 {
		container["command"] = a.listCommand()
	}

	// The system "tuned Kubernetes" notices ready pods and replaces lost ones sooner than the defaults do. The sleep
	// keeps a stopping pod serving until it has left its service.
	if c.isTuned {
		probe["periodSeconds"] = 1
		container["lifecycle"] = object{"preStop": object{"sleep": object{"seconds": 1}}}
		spec["tolerations"] = []object{newToleration("unreachable"), newToleration("not-ready")}
	}

	labels := object{"app": a.name}

	return c.api.call(ctx, http.MethodPatch, deployments+"/"+a.name, object{
		"apiVersion": "apps/v1",
		"kind":       "Deployment",
		"metadata":   object{"name": a.name},
		"spec": object{
			"replicas":        a.replicas,
			"minReadySeconds": a.minReadySeconds,
			"selector":        object{"matchLabels": labels},
			"template":        object{"metadata": object{"labels": labels}, "spec": spec},
		},
	})
}

// newToleration makes a pod leave a node with a problem at once, instead of after five minutes.
func newToleration(problem string) object {
	return object{
		"key":               "node.kubernetes.io/" + problem,
		"operator":          "Exists",
		"effect":            "NoExecute",
		"tolerationSeconds": 0,
	}
}

func (c *kubernetesCluster) putService(ctx context.Context) error {
	return c.api.call(ctx, http.MethodPost, kubernetesNamespace+"services", object{
		"metadata": object{"name": appName},
		"spec": object{
			"type":     "NodePort",
			"selector": object{"app": appName},
			"ports":    []object{{"port": 80, "nodePort": nodePort}},
		},
	})
}

func (c *kubernetesCluster) putInternalService(ctx context.Context, app string) error {
	return c.api.call(ctx, http.MethodPost, kubernetesNamespace+"services", object{
		"metadata": object{"name": app},
		"spec":     object{"selector": object{"app": app}, "ports": []object{{"port": 80}}},
	})
}

func (c *kubernetesCluster) deleteWeb(ctx context.Context) error {
	return errors.Join(
		c.api.call(ctx, http.MethodDelete, kubernetesNamespace+"services/"+appName, nil),
		c.api.call(ctx, http.MethodDelete, deployments+"/"+appName, nil),
	)
}

func (c *kubernetesCluster) putConfig(ctx context.Context, name, value string, isNew bool) error {
	configMap := object{"metadata": object{"name": name}, "data": object{"value": value}}
	if isNew {
		return c.api.call(ctx, http.MethodPost, kubernetesNamespace+"configmaps", configMap)
	}

	return c.api.call(ctx, http.MethodPut, kubernetesNamespace+"configmaps/"+name, configMap)
}

// declare returns a Terraform configuration with an app and its service, and the source of its provider.
func (c *kubernetesCluster) declare(a app) (source string, configuration object) {
	probe := object{"http_get": object{"path": healthPath, "port": 80}}
	if c.isTuned {
		probe["period_seconds"] = 1
	}

	labels := object{"app": a.name}
	container := object{"name": a.name, "image": a.image, "readiness_probe": probe, "resources": containerResources}
	deployment := object{
		"metadata": object{"name": a.name},
		"spec": object{
			"replicas": a.replicas,
			"selector": object{"match_labels": labels},
			"template": object{"metadata": object{"labels": labels}, "spec": object{"container": container}},
		},
	}
	service := object{
		"metadata": object{"name": a.name},
		"spec":     object{"type": "NodePort", "selector": labels, "port": object{"port": 80, "node_port": nodePort}},
	}

	return "hashicorp/kubernetes", object{
		"provider": object{"kubernetes": object{"config_path": c.path("admin.conf")}},
		"resource": object{
			"kubernetes_deployment_v1": object{"web": deployment},
			"kubernetes_service_v1":    object{"web": service},
		},
	}
}
