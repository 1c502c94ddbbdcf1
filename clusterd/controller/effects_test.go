package controller

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestEffectsNameWhatCannotHeal makes random changes to random clusters. After each, it deletes every pod and runs
// every job. Exactly the workloads that then get no pod must have been named beforehand. The status must list no
// others, and all of them unless nodes are only closed. Agents, controllers and moves are real.
func TestEffectsNameWhatCannotHeal(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 5, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			s := &effectSim{diskSim: startEmptyDiskSim(t, seed, 2+int(seed%3))}
			defer s.stop()

			s.populate()

			for range 4 {
				s.checkChange(s.chooseChange())
			}
		})
	})
}

// effectSim is one run of TestEffectsNameWhatCannotHeal.
type effectSim struct {
	*diskSim
	workloads []api.Ref // that can replace their pods
	isClosed  bool      // a node was cordoned or drained
}

// randomChange is a write, or a deletion if spec is "".
type randomChange struct {
	ref    api.Ref
	labels map[string]string
	spec   string
}

const looseAllow = `"tolerate":["pool"],"max_priority":90,"capabilities":["NET_ADMIN"]`

func (s *effectSim) pick(choices ...string) string { return choices[s.rng.IntN(len(choices))] }

func (s *effectSim) chooseLabels() map[string]string {
	return map[string]string{"zone": s.pick("a", "b"), "disk": s.pick("ssd", "ssd", "hdd")}
}

func (s *effectSim) populate() {
	for _, node := range s.nodes {
		s.changeNode(node.name, func(n *api.Node) { n.Meta.Labels = s.chooseLabels() })
	}

	s.apply(randomChange{ref: api.Namespaces.Ref("", s.ns), spec: `{"allow":{` + looseAllow + `}}`})
	s.putSpec(api.Configs.Info(), "flags", `{"data":{"a":"1","b":"2"}}`)
	s.putSpec(api.Secrets.Info(), "keys", `{"data":{"a":"1","b":"2"}}`)
	s.putSpec(api.Volumes.Info(), "files", `{"size":"1Gi"}`)
	s.putSpec(api.Volumes.Info(), "reports", `{"size":"1Gi","deletion_protection":false}`)

	node, err := client.Of(s.client, api.Nodes).Get(s.ctx, "", "w1")
	s.check(err)

	for i := range 5 {
		name := fmt.Sprint("app", i)
		mode := s.pick(`"replicas":1`, `"replicas":2`, `"replicas":2,"stateful":{}`, `"per_node":true`,
			`"replicas":2,"stateful":{},"mounts":{"/data":{"volume":"`+name+`","size":"1Gi"}}`)

		switch i {
		case 0:
			mode = `"mounts":{"/files":{"volume":"files"}}`
		case 1: // Only one app is short of room. Among several, timing would decide which one loses.
			mode += fmt.Sprintf(`,"cpu":"%dm"`, node.Status.Allocatable.CPU.Milli()*55/100)
		}

		s.applyApp(name, s.chooseSpec("good:1", mode))
		s.workloads = append(s.workloads, api.Apps.Ref(s.ns, name))
	}

	for i, mounts := range []string{"", `,"mounts":{"/reports":{"volume":"reports"}}`} {
		name := fmt.Sprint("job", i)
		s.applyJob(name, s.chooseSpec("exit-0-after-1s:1", `"schedule":"0 0 1 6 *","retries":0`+mounts))
		s.workloads = append(s.workloads, api.Jobs.Ref(s.ns, name))
	}

	time.Sleep(time.Minute)
	s.remove(s.findBroken())
}

func (s *effectSim) chooseSpec(image, mode string) string {
	placement := s.pick("", "", `"require":{"disk":"ssd"}`, `"require":{"zone":"a"}`, `"tolerate":["pool"]`,
		`"priority":80`)
	if strings.Contains(mode, "replicas") {
		placement = s.pick(placement, placement, `"one_per":"node"`, `"one_per":"zone"`)
	}

	security := s.pick("", `"user":"1000"`, `"user":"1000"`, `"add":["NET_ADMIN"]`)
	contents := s.pick("", `,"configs":{"A":"flags/a"}`, `,"configs":{"B":"flags/b"}`, `,"secrets":{"B":"keys/b"}`)

	return fmt.Sprintf(`{"image":%q,%s,"placement":{%s},"security":{%s}%s}`,
		s.pick("", "registry.example.com/")+image, mode, placement, security, contents)
}

func (s *effectSim) chooseChange() randomChange {
	nodes, _, err := client.Of(s.client, api.Nodes).List(s.ctx, "", nil)
	s.check(err)

	switch n := s.rng.IntN(10); {
	case n < 2 || len(nodes) == 0:
		return randomChange{ref: api.Namespaces.Ref("", s.ns), spec: s.pick(
			`{}`,
			`{"allow":{"max_priority":40,"tolerate":["pool"]}}`,
			`{"allow":{"root":false,`+looseAllow+`}}`,
			`{"allow":{"registries":["registry.example.com"],`+looseAllow+`}}`,
			`{"allow":{`+looseAllow+`},"quota":{"replicas":1}}`,
			`{"allow":{`+looseAllow+`},"defaults":{"pull_secret":"keys"}}`,
		)}
	case n == 2:
		ref := api.ContentRef(s.ns, s.pick("config/flags", "secret/keys"))
		return randomChange{ref: ref, spec: s.pick("", `{"data":{"a":"1"}}`)}
	case n == 3:
		return randomChange{ref: api.Volumes.Ref(s.ns, "reports")}
	}

	node := nodes[s.rng.IntN(len(nodes))]
	change := randomChange{ref: node.Ref(), labels: node.Meta.Labels, spec: s.pick(
		"", `{}`, `{}`, `{"cordoned":true}`, shortDrain, shortDrain,
		`{"drain":{"deadline":"30s","force":true,"volumes":"wait"}}`,
		`{"taints":{"pool":"x:no_schedule"}}`, `{"taints":{"pool":"x:no_execute"}}`,
	)}

	if change.spec == `{}` {
		change.labels = s.chooseLabels()
		delete(change.labels, s.pick("zone", "disk", ""))
	}

	return change
}

const shortDrain = `{"drain":{"deadline":"30s","force":true}}`

func (s *effectSim) propose(c randomChange) api.ProposedChange {
	if c.spec == "" {
		return api.ProposedChange{Delete: &c.ref}
	}

	put, err := api.ProposePut(c.ref, c.labels, json.RawMessage(c.spec))
	s.check(err)

	return put
}

func (s *effectSim) apply(c randomChange) {
	kind, err := api.Lookup(c.ref.Kind)
	s.check(err)

	path := client.Path(kind.Info(), c.ref.Namespace, c.ref.Name)

	if c.spec != "" {
		s.isClosed = s.isClosed || strings.Contains(c.spec, "drain") || strings.Contains(c.spec, "cordoned")
		s.check(s.client.Call(s.ctx, http.MethodPut, path, nil, s.propose(c).Put, nil))

		return
	}

	if c.ref.Kind == api.Nodes.Name { // as the provider does
		n, err := client.Of(s.client, api.Nodes).Get(s.ctx, "", c.ref.Name)
		s.check(err)

		if n.Spec.Drain == nil {
			s.apply(randomChange{ref: c.ref, labels: c.labels, spec: shortDrain})
			time.Sleep(2 * time.Minute)
		}
	}

	// A volume on a deleted node needs force, and has no working user.
	err = s.client.Call(s.ctx, http.MethodDelete, path, map[string][]string{"force": {"true"}}, nil, nil)
	if !api.Is(err, api.NotFound) {
		s.check(err)
	}
}

func (s *effectSim) computeEffects(c randomChange) api.Effects {
	effects, err := s.client.ComputeEffects(s.ctx, api.Proposal{Changes: []api.ProposedChange{s.propose(c)}})
	s.check(err)

	return effects
}

func (s *effectSim) checkChange(c randomChange) {
	effects := s.computeEffects(c)
	s.t.Logf("change %v of %d workloads: %v", c, len(s.workloads), effects.Items)

	named := map[api.Ref]bool{}
	for _, e := range effects.Items {
		named[e.Object] = true
	}

	s.apply(c)
	time.Sleep(90 * time.Second)

	isListed := map[api.Ref]bool{}
	isExempt := map[api.Ref]bool{}

	for _, ref := range s.workloads {
		if ref.Kind == api.Jobs.Name {
			isListed[ref] = s.getJob(ref.Name).Status.CannotHeal != nil
			continue
		}

		st := s.getApp(ref.Name).Status
		isListed[ref] = st.CannotHeal != nil
		isExempt[ref] = st.Desired == 0 || st.Ready < st.Desired // it wants no pod, or has another problem
	}

	broken := s.findBroken()
	if !maps.Equal(named, broken) {
		s.dump()
		s.t.Fatalf("the effects named %v, but %v get no pod", named, broken)
	}

	for ref, got := range isListed {
		mayBeMissing := broken[ref] && (s.isClosed || isExempt[ref])
		if got != broken[ref] && !mayBeMissing {
			s.t.Fatalf("%s: got cannot_heal %v, want %v", ref, got, broken[ref])
		}
	}

	s.remove(broken)
}

// findBroken deletes the pods of each app one after the other, and runs each job. It returns those that get no pod.
func (s *effectSim) findBroken() map[api.Ref]bool {
	broken := map[api.Ref]bool{}
	left := map[api.Ref][]*api.Pod{}
	start := api.Now()

	for _, ref := range s.workloads {
		if ref.Kind == api.Apps.Name {
			left[ref] = s.listPodsOf(ref.Name)
			continue
		}

		job := s.getJob(ref.Name)
		job.Status.Intent = api.NewJobIntent()

		_, err := client.Of(s.client, api.Jobs).PutPart(s.ctx, job, "intent")
		s.check(err)
	}

	checkApps := func() {
		for ref := range left {
			if st := s.getApp(ref.Name).Status; st.Ready < max(st.Desired, 1) {
				broken[ref] = true
			}
		}
	}
	checkApps()

	// An app has one more pod while the replacement for a tainted node is pending.
	for round := range len(s.nodes) + 1 {
		for _, pods := range left {
			if round < len(pods) {
				m := pods[round].Meta
				_ = client.Of(s.client, api.Pods).Delete(s.ctx, s.ns, m.Name, m.UID) // a surplus one may be gone
			}
		}

		time.Sleep(25 * time.Second)
		checkApps()
	}

	for _, ref := range s.workloads {
		if ref.Kind == api.Jobs.Name && s.getJob(ref.Name).Status.LastSuccess.Before(start) {
			broken[ref] = true
		}
	}

	return broken
}

func (s *effectSim) remove(broken map[api.Ref]bool) {
	for ref := range broken {
		s.apply(randomChange{ref: ref})
	}

	s.workloads = slices.DeleteFunc(s.workloads, func(ref api.Ref) bool { return broken[ref] })
	time.Sleep(20 * time.Second)
}

// TestEffectsOnFullNodes drains w1 of two nodes with 2 CPUs, and compares the effects with what then happens.
func TestEffectsOnFullNodes(t *testing.T) {
	const onFirst, onSecond = `"prefer":{"zone":"z1"}`, `"require":{"zone":"z2"}`

	for name, test := range map[string]struct {
		cpu, placement string // of the app on w1; the one on w2 has 1500m
		loser          string
	}{
		"it fits beside the other": {"400m", onFirst, ""},
		"the other node is full":   {"1", onFirst, "moved"},
		"it preempts the other":    {"1", onFirst + `,"priority":80`, "other"},
		"it avoids the other":      {"400m", onFirst + `,"anti_affinity":{"other":"node"}`, "moved"},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, 2, nil, func(tc *testCluster) {
				tc.setAllow(api.Allow{MaxPriority: new(80)})
				tc.completeApp("other", `{"image":"good:1","cpu":"1500m","placement":{`+onSecond+`}}`)
				tc.completeApp("moved", `{"image":"good:1","cpu":"`+test.cpu+`","placement":{`+test.placement+`}}`)

				s := &effectSim{diskSim: &diskSim{testCluster: tc}}
				drain := randomChange{ref: api.Nodes.Ref("", "w1"), spec: shortDrain}

				named := ""
				for _, e := range s.computeEffects(drain).Items {
					named += e.Object.Name
				}

				s.apply(drain)
				time.Sleep(time.Minute)

				down := ""

				for _, app := range []string{"moved", "other"} {
					if tc.getApp(app).Status.Ready == 0 {
						down += app
					}
				}

				if named != test.loser || down != test.loser {
					tc.t.Errorf("the effects named %q, and %q is down; want %q", named, down, test.loser)
				}
			})
		})
	}
}

func TestCannotHealEndsWithItsCause(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.completeApp("web", `{"image":"good:1","placement":{"require":{"zone":"z1"}}}`)

		setNode := func(zone string, isCordoned bool) func() {
			return func() {
				tc.changeNode("w1", func(n *api.Node) {
					n.Meta.Labels = map[string]string{"zone": zone}
					n.Spec.Cordoned = isCordoned
				})
			}
		}

		for _, step := range []struct {
			name   string
			change func()
			want   api.Reason
		}{
			{"stricter allow", func() { tc.setAllow(api.Allow{Registries: []string{"a.test"}}) }, api.ReasonRefused},
			{"previous allow", func() { tc.setAllow(api.Allow{}) }, ""},
			{"other label", setNode("z9", false), api.ReasonUnschedulable},
			{"only a cordon", setNode("z1", true), ""},
		} {
			step.change()
			time.Sleep(time.Second)

			if got := api.Deref(tc.getApp("web").Status.CannotHeal); got.Reason != step.want {
				tc.t.Errorf("%s: got %+v, want the reason %q", step.name, got, step.want)
			}

			if step.want != "" {
				tc.requireState(api.Apps.Info(), api.StateFailing, "its next pod would not start")
			}
		}
	})
}

// The pod of a run uses the quota before it has a node. The next pod would replace it, and needs no further quota.
func TestRunThatFillsTheQuotaCanHeal(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.waitForNodes()
		tc.changeNode("w1", func(n *api.Node) { n.Spec.Cordoned = true })
		tc.setQuota(api.Quota{Replicas: new(1)})
		tc.applyJob("mend", `{"image":"slow:1","schedule":"* * * * *"}`)
		tc.waitFor("a run", 2*time.Minute, func() bool { return len(tc.listPods()) == 1 })
		time.Sleep(5 * time.Second)

		if got := tc.getJob("mend").Status.CannotHeal; got != nil {
			t.Errorf("got %+v, want no problem", got)
		}
	})
}

// TestPlansWarnBeforeTheLastRootPodStops checks the changes that stop the pod of an app that already cannot heal.
func TestPlansWarnBeforeTheLastRootPodStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &effectSim{diskSim: startEmptyDiskSim(t, 1, 2)}
		defer s.stop()

		s.completeApp("web", `{"image":"good:1"}`)
		s.setAllow(api.Allow{Root: new(false)})

		drain := randomChange{ref: api.Nodes.Ref("", s.listPodsOf("web")[0].Spec.Node), spec: shortDrain}
		if got := s.computeEffects(drain).Items; len(got) != 1 || got[0].Reason != api.EffectPodsLost {
			t.Errorf("drain: got the effects %v, want that web loses its pod", got)
		}

		for user, want := range map[string]bool{"": true, "1000": false} {
			renamed := &api.App{Meta: api.Meta{Namespace: s.ns, Name: "renamed"}, Spec: s.getApp("web").Spec}
			renamed.Spec.Security = &api.Security{User: user}

			plan, err := client.Edit(s.client, api.Apps).Plan(s.ctx, renamed, nil)
			s.check(err)

			if got := plan.FindRejection(); (got != nil) != want {
				t.Errorf("user %q: got the warning %+v, want one: %v", user, got, want)
			}
		}
	})
}
