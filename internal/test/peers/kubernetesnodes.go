//go:build linux

package main

import (
	"context"
	"fmt"
	"net/http"

	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

func formatNodeName(i int) string { return fmt.Sprint("hollow-", i) }

// listNodeWatches returns what the kubelet and the kube-proxy of a node watch. Each has a connection.
func listNodeWatches(node string) [][]string {
	const services = "/api/v1/services?fieldSelector=spec.clusterIP!%3DNone&"

	self := "/api/v1/nodes?fieldSelector=metadata.name%3D" + node + "&"

	return [][]string{
		{
			self,
			services,
			"/api/v1/pods?fieldSelector=spec.nodeName%3D" + node + "&",
			"/apis/storage.k8s.io/v1/csidrivers?",
			"/apis/node.k8s.io/v1/runtimeclasses?",
		},
		{
			self,
			services,
			"/apis/discovery.k8s.io/v1/endpointslices?labelSelector=!service.kubernetes.io/headless&",
			"/apis/networking.k8s.io/v1/servicecidrs?",
		},
	}
}

func (c *kubernetesCluster) runWatchingNodes(ctx context.Context, n int) error {
	if err := c.simulateNodes(ctx, n); err != nil {
		return err
	}

	all, ctx := errgroup.WithContext(ctx)
	all.Go(func() error { return c.reportPods(ctx, all) })

	for i := range n {
		for _, paths := range listNodeWatches(formatNodeName(i)) {
			all.Go(func() error { return c.watchAsNode(ctx, paths) })
		}
	}

	return all.Wait()
}

// connectAsNode returns a client with a connection of its own.
func (c *kubernetesCluster) connectAsNode(ctx context.Context) (*apiClient, error) {
	_, _, caFile := pki.FilePaths(c.path("pki"))

	node, err := newAPIClient(c.url(), caFile, c.api.token)
	if err != nil {
		return nil, err
	}

	node.isNode = true

	// Without a first request, each of several concurrent ones would open a connection.
	return node, node.call(ctx, http.MethodGet, "/livez/ping", nil)
}

// watchAsNode reads watches until ctx ends, and discards their events.
func (c *kubernetesCluster) watchAsNode(ctx context.Context, paths []string) error {
	node, err := c.connectAsNode(ctx)
	if err != nil {
		return err
	}

	watches, ctx := errgroup.WithContext(ctx)

	for _, path := range paths {
		watches.Go(func() (err error) {
			for err == nil { // the server ends a watch that falls behind
				err = node.call(ctx, http.MethodGet, path+"watch=true&resourceVersion=0&allowWatchBookmarks=true", nil)
			}

			return err
		})
	}

	return watches.Wait()
}

// reportPods sends the fewest writes that take a pod through its life: one when it is ready, and one when it has
// stopped. A real kubelet also writes the states between them, events and leases, and requests tokens.
func (c *kubernetesCluster) reportPods(ctx context.Context, writers *errgroup.Group) error {
	node, err := c.connectAsNode(ctx)
	if err != nil {
		return err
	}

	isSent := map[string]bool{} // by path

	sendOnce := func(method, path string, content any) {
		if !isSent[path] {
			isSent[path] = true

			writers.Go(func() error { return node.call(ctx, method, kubernetesNamespace+"pods/"+path, content) })
		}
	}

	newWatcher(c.api, kubernetesNamespace+"pods", new(table[struct{}]), func(pod kubernetesObject) struct{} {
		switch {
		case pod.Metadata.DeletionTimestamp != "":
			sendOnce(http.MethodDelete, pod.name()+"?gracePeriodSeconds=0", nil)
		case pod.Spec.NodeName != "":
			sendOnce(http.MethodPatch, pod.name()+"/status", newReadyStatus(len(isSent)))
		}

		return struct{}{}
	})(ctx)

	return nil
}

// newReadyStatus returns the patch for a ready pod. Each number gives it another address.
func newReadyStatus(number int) object {
	address := fmt.Sprintf("10.244.%d.%d", number/250, 1+number%250)

	return object{"status": object{
		"phase":      "Running",
		"podIP":      address,
		"podIPs":     []object{{"ip": address}},
		"conditions": []object{{"type": "Ready", "status": "True"}},
	}}
}
