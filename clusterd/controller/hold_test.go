package controller

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestVisitorsWaitForNextPod stops the only pod of an app with a volume in several ways, and follows each write of its
// endpoints.
func TestVisitorsWaitForNextPod(t *testing.T) {
	skipIfRacing(t)

	waits := []string{"served", "held", "served"}
	keepVolumes := func(s *moveSim, bootID string) {
		s.drain(s.getFiles().Status.Node, &api.Drain{Volumes: api.DrainKeepsVolumes, Reboot: bootID})

		// The drain leaves the last pod to the shutdown.
		s.check(client.Of(s.client, api.Pods).Delete(s.ctx, s.ns, s.getFiles().Status.UsedBy[0], ""))
	}
	reboot := func(s *moveSim, takes time.Duration) {
		node := s.findNode(s.getFiles().Status.Node)

		keepVolumes(s, "boot")
		time.Sleep(10 * time.Second)
		s.powerOff(node)
		time.Sleep(takes)
		s.powerOn(node)
		time.Sleep(10 * time.Second)
		s.drain("", nil)
	}

	for name, c := range map[string]struct {
		stop func(*moveSim)
		want []string
	}{
		"drain":   {func(s *moveSim) { s.drain(s.getFiles().Status.Node, &api.Drain{}) }, waits},
		"move":    {func(s *moveSim) { s.declareNode(s.findOtherNode()) }, waits},
		"restart": {func(s *moveSim) { s.restartApp("web") }, waits},
		"reboot":  {func(s *moveSim) { reboot(s, time.Minute) }, waits},
		"deleted pod": {func(s *moveSim) {
			s.check(client.Of(s.client, api.Pods).Delete(s.ctx, s.ns, s.getFiles().Status.UsedBy[0], ""))
		}, waits},
		"reboot beyond the deadline": {
			func(s *moveSim) { reboot(s, 6*time.Minute) },
			[]string{"served", "held", "refused", "served"},
		},
		"volume stays on a drained node": {
			func(s *moveSim) { keepVolumes(s, "") },
			[]string{"served", "held", "refused"},
		},
		"dead node": {
			func(s *moveSim) { s.powerOff(s.findNode(s.getFiles().Status.Node)) },
			[]string{"served", "refused"},
		},
		"no replicas": {func(s *moveSim) {
			s.applyApp("web", `{"image":"good:1","replicas":0,"mounts":{"/files":{"volume":"files"}}}`)
		}, []string{"served", "refused"}},
	} {
		t.Run(name, func(t *testing.T) {
			runMoveSim(t, 1, func(s *moveSim) {
				s.putSpec(api.Services.Info(), "web", `{"app":"web","ports":{"http":{"port":80}}}`)
				time.Sleep(time.Minute)

				got := s.followVisitors("web", func() {
					c.stop(s)
					time.Sleep(time.Minute)
				})
				if !slices.Equal(got, c.want) {
					s.t.Errorf("visitors are %v, want %v", got, c.want)
				}
			})
		})
	}
}

// followVisitors returns how edges treat the requests for a service while f runs: served, held or refused.
func (tc *testCluster) followVisitors(service string, f func()) (states []string) {
	ctx, cancel := context.WithCancel(tc.ctx)
	endpoints := client.Of(tc.client, api.EndpointSlices)

	var watcher sync.WaitGroup
	watcher.Go(func() {
		for event, err := range client.Watch(ctx, endpoints, tc.ns, client.By("service", service), 0) {
			switch spec := api.Deref(event.Object).Spec; {
			case err != nil:
				return
			case event.Type != api.EventPut:
			case slices.ContainsFunc(spec.Addresses, func(e api.Endpoint) bool { return !e.Draining }):
				states = append(states, "served")
			case len(spec.HoldPorts) > 0:
				states = append(states, "held")
			default:
				states = append(states, "refused")
			}
		}
	})

	synctest.Wait()
	f()
	cancel()
	watcher.Wait()

	return slices.Compact(states)
}
