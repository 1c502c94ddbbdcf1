package controller

import (
	"maps"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// runWithLag runs f without a lag, and with some. hold delays the next changes that the controllers get.
func runWithLag(t *testing.T, f func(tc *testCluster, hold func())) {
	for _, lag := range []time.Duration{0, 50 * time.Millisecond, 3 * time.Second} {
		t.Run(lag.String(), func(t *testing.T) {
			s := &faults{}
			runFaultyCluster(t, 3, s, nil, func(tc *testCluster) { f(tc, func() { s.stallFeed(lag) }) })
		})
	}
}

// TestReleaseSeesEarlierLabels labels all nodes, and then releases an app that requires the label.
func TestReleaseSeesEarlierLabels(t *testing.T) {
	for image, want := range map[string]api.RolloutPhase{"bad": api.RolloutRolledBack, "good": api.RolloutComplete} {
		t.Run(image, func(t *testing.T) {
			runWithLag(t, func(tc *testCluster, hold func()) {
				tc.rollOut("proxy", `{"image":"good:1","per_node":true}`, time.Minute)

				defer watchLimits(tc, "proxy", 3, 0, 2)()

				hold()

				for name := range tc.machine {
					node := &api.Node{Meta: api.Meta{Name: name, Labels: map[string]string{"role": "edge"}}}
					if _, err := client.Of(tc.client, api.Nodes).Put(tc.ctx, node); err != nil {
						tc.t.Fatal(err)
					}
				}

				time.Sleep(10 * time.Millisecond)

				spec := `{"image":"` + image + `:2","per_node":true,"placement":{"require":{"role":"edge"}}}`
				tc.requirePhase(tc.rollOut("proxy", spec, time.Hour), want)

				time.Sleep(10 * time.Minute)
				tc.requireReady("", 3)
			})
		})
	}
}

// TestPodsGetChangesInOrder writes a config and then a secret. No pod may get only the second change.
func TestPodsGetChangesInOrder(t *testing.T) {
	runWithLag(t, func(tc *testCluster, hold func()) {
		oldConfig := tc.putConfig("1")
		tc.putSecret(map[string]string{"url": "1"})
		tc.rollOut("api", `{"image":"good:1","configs":{"L":"web/level"},"secrets":{"U":"db/url"}}`, time.Minute)
		hold()

		tc.putConfig("2")
		time.Sleep(10 * time.Millisecond)
		newSecret := tc.putSecret(map[string]string{"url": "2"}).Spec.Hash

		for range 200 {
			time.Sleep(25 * time.Millisecond)

			for _, pod := range tc.listPods() {
				if used := pod.Spec.Contents; used["config/web"] == oldConfig && used["secret/db"] == newSecret {
					tc.t.Fatal("got a pod with the old config and the new secret")
				}
			}
		}
	})
}

// TestLateProtectionHaltsDeletion protects a volume in a deleted namespace, before the controllers see the deletion.
func TestLateProtectionHaltsDeletion(t *testing.T) {
	s := &faults{}
	runFaultyCluster(t, 1, s, nil, func(tc *testCluster) {
		tc.ns = "shop"
		tc.setNamespace(api.NamespaceSpec{})
		tc.rollOut("web", `{"image":"good:1"}`, time.Minute)

		volumes := client.Of(tc.client, api.Volumes)
		volume := &api.Volume{Meta: api.Meta{Namespace: tc.ns, Name: "data"}, Spec: api.VolumeSpec{Size: "1Gi"}}
		protect := func(isProtected bool) {
			volume.Spec.DeletionProtection = &isProtected
			if _, err := volumes.Put(tc.ctx, volume); err != nil {
				tc.t.Fatal(err)
			}
		}

		protect(false)
		s.deliverSeparately(func() {
			force := url.Values{"force": {"true"}}
			if err := tc.client.Call(tc.ctx, http.MethodDelete, "/v1/namespaces/shop", force, nil, nil); err != nil {
				tc.t.Fatal(err)
			}
		}, func() { protect(true) })

		tc.requireReady("", 1)
	})
}

// TestRejoinedNodeKeepsItsPods lets a deleted node join again, before the controllers see its deletion.
func TestRejoinedNodeKeepsItsPods(t *testing.T) {
	s := &faults{}
	runFaultyCluster(t, 1, s, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1"}`, time.Minute)
		before := tc.listUIDs()

		s.deliverSeparately(func() {
			if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", "w1", ""); err != nil {
				tc.t.Fatal(err)
			}
		}, func() { tc.addNode("w1", "2", "2Gi") })

		if after := tc.listUIDs(); !maps.Equal(before, after) {
			tc.t.Errorf("the pods are %v, want them unchanged: %v", after, before)
		}
	})
}

// deliverSeparately makes two changes. The controllers get the first after both, and the second a while later.
func (s *faults) deliverSeparately(first, second func()) {
	time.Sleep(time.Minute)

	s.stallFeed(time.Second)
	first()
	synctest.Wait()

	s.stallFeed(3 * time.Second)
	second()
	time.Sleep(time.Minute)
}
