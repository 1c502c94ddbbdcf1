package provider_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestInterleavedPlans lets two states plan, save and apply changes of one object in any order. Each
// apply does what its plan showed, or fails for a reason that its error names.
func TestInterleavedPlans(t *testing.T) {
	testkit.SkipIfRacing(t, "it makes one call at a time, and the other tests of this file make the same calls")
	t.Parallel()

	f := newStatesFixture(t)

	rapid.Check(t, func(t *rapid.T) {
		o := f.newObject(t, rapid.SampledFrom([]string{"config", "volume", "namespace"}).Draw(t, "kind"))
		states := []*tfState{o.newState("a"), o.newState("b")}
		states[0].mustApply(change{})

		for range rapid.IntRange(2, 6).Draw(t, "steps") {
			s := states[rapid.SampledFrom([]int{0, 0, 1}).Draw(t, "state")]

			switch step := rapid.SampledFrom([]string{"save", "plan", "apply", "fill"}).Draw(t, "step"); step {
			case "save":
				s.saved = s.checkPlan(drawChange(t))
			case "plan":
				s.checkPlan(drawChange(t))
			case "apply":
				s.checkApply(s.checkPlan(drawChange(t)), rapid.Bool().Draw(t, "creates first"))
			case "fill":
				o.fill()
			}
		}

		for _, s := range states {
			s.checkApply(s.saved, rapid.Bool().Draw(t, "creates first"))
		}
	})
}

func drawChange(t *rapid.T) change {
	rarely := rapid.SampledFrom([]bool{false, false, false, true})

	return change{
		action:        rapid.SampledFrom([]action{destroy, rename, replace, taint}).Draw(t, "action"),
		label:         rapid.SampledFrom([]string{"", "new"}).Draw(t, "label"),
		adopts:        rarely.Draw(t, "adopt"),
		byPlanner:     rarely.Draw(t, "by a planner"),
		destroysFirst: rapid.Bool().Draw(t, "plans the destroy first"),
	}
}

// TestRenameKeepsWhatObjectsHold checks that the plan or the apply of a rename fails and names moved, in
// every order and whatever was planned in between.
func TestRenameKeepsWhatObjectsHold(t *testing.T) {
	t.Parallel()

	f := newStatesFixture(t)

	for name, test := range map[string]struct {
		kind           string
		change         change
		isFilledLater  bool // after the plan
		failsWhilePlan bool
	}{
		"namespace":         {kind: "namespace"},
		"force_destroy":     {kind: "namespace", change: change{forcesDestroy: true}, failsWhilePlan: true},
		"volume":            {kind: "volume", failsWhilePlan: true},
		"adopted volume":    {kind: "volume", change: change{adopts: true}, failsWhilePlan: true},
		"volume used later": {kind: "volume", isFilledLater: true},
	} {
		var diagnostics [2]string

		for i, destroysFirst := range []bool{false, true} {
			o := f.newObject(t, test.kind)
			s := o.newState("a")
			s.mustApply(test.change)

			if !test.isFilledLater {
				o.fill()
			}

			c := test.change
			c.action = rename
			c.destroysFirst = destroysFirst
			saved := s.plan(c)
			diagnostics[i] = listSummaries(strings.ReplaceAll(saved.diagnostics, o.name, "NAME"))

			got := saved.diagnostics
			if hasError(got) != test.failsWhilePlan {
				t.Fatalf("%s: the plan has the diagnostics %q, want an error: %v", name, got, test.failsWhilePlan)
			}

			if !test.failsWhilePlan {
				o.fill()
				s.plan(change{action: destroy})
				got = s.apply(saved, !destroysFirst)
			}

			if !hasError(got) || !strings.Contains(got, "moved") || !o.isFilled() {
				t.Errorf(
					"%s: got %q and kept the contents: %v, want an error that names moved",
					name,
					got,
					o.isFilled(),
				)
			}
		}

		if diagnostics[0] != diagnostics[1] {
			t.Errorf("%s: the diagnostics depend on the order:\n%s\n%s", name, diagnostics[0], diagnostics[1])
		}
	}
}

// TestDisguisedRename checks renames whose new resource is not refused by itself. The plan fails in both orders.
func TestDisguisedRename(t *testing.T) {
	t.Parallel()

	f := newStatesFixture(t)

	type half func(r *providerRun, previous *instance) []*tfprotov6.Diagnostic

	destroys := func(r *providerRun, previous *instance) []*tfprotov6.Diagnostic {
		return r.planChange(previous.value, nil, previous.private).Diagnostics
	}
	getsAnotherName := func(r *providerRun, previous *instance) []*tfprotov6.Diagnostic {
		other := *r
		other.sharedObject = f.newObject(t, r.kind)

		return r.planChange(previous.value, other.declare(change{}), previous.private).Diagnostics
	}
	adopts := func(r *providerRun, _ *instance) []*tfprotov6.Diagnostic {
		return r.planChange(nil, r.declare(change{adopts: true}), nil).Diagnostics
	}
	isUnchecked := func(r *providerRun, _ *instance) []*tfprotov6.Diagnostic {
		r.plugin.server.MissDeadline()
		return r.planChange(nil, r.declare(change{}), nil).Diagnostics
	}
	imports := func(r *providerRun, _ *instance) []*tfprotov6.Diagnostic {
		request := &tfprotov6.ImportResourceStateRequest{TypeName: r.typeName, ID: r.name}

		imported, err := r.plugin.server.ImportResourceState(t.Context(), request)
		r.must(err)

		read, err := r.plugin.server.ReadResource(t.Context(), &tfprotov6.ReadResourceRequest{
			TypeName:     r.typeName,
			CurrentState: imported.ImportedResources[0].State,
		})
		r.must(err)

		return read.Diagnostics
	}

	for name, halves := range map[string][2]half{
		"an import block":        {destroys, imports},
		"a shifted count":        {getsAnotherName, adopts},
		"a cluster that is slow": {destroys, isUnchecked},
	} {
		for _, kind := range []string{"volume", "namespace", "config"} {
			s := f.newObject(t, kind).newState("a")
			s.mustApply(change{forcesDestroy: true})
			s.fill()

			for first := range halves {
				r := s.start(false)
				previous := r.refresh(s.resource)

				got := formatDiagnostics(append(halves[first](r, previous), halves[1-first](r, previous)...))
				wantsError := kind != "config"

				if hasError(got) != wantsError || strings.Contains(got, "moved {") != wantsError {
					t.Errorf("%s with %s, half %d first: got %q, want an error with a moved block: %t",
						kind, name, first, got, wantsError)
				}
			}
		}
	}
}

// TestDestroyNamesDataOfApps checks that the plan shows the volumes that are no resources, also while the
// namespace still has other objects.
func TestDestroyNamesDataOfApps(t *testing.T) {
	t.Parallel()

	o := newStatesFixture(t).newObject(t, "namespace")
	s := o.newState("a")
	s.mustApply(change{})

	_, err := client.Of(o.admin, api.Apps).Create(t.Context(), &api.App{
		Meta: api.Meta{Namespace: o.name, Name: "queue"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{
				Image: "queue:1",
				ContainerSettings: api.ContainerSettings{
					Mounts: map[string]api.Mount{"/data": {Volume: "disk", Size: "1Gi"}},
				},
			}},
			Stateful:           &api.Stateful{},
			DeletionProtection: new(false),
		},
	})
	o.must(err)

	testkit.Eventually(t, "the volume has data", func() bool {
		_, err := client.Of(o.admin, api.Volumes).PutStatus(t.Context(), &api.Volume{
			Meta:   api.Meta{Namespace: o.name, Name: "disk-0"},
			Status: api.VolumeStatus{Phase: api.VolumeBound, Node: "w1"},
		})

		return err == nil
	})

	if got := s.plan(change{action: destroy}).diagnostics; hasError(got) || !strings.Contains(got, "volume/disk-0") {
		t.Errorf("got %q, want a warning that names the volume", got)
	}
}

// TestReplacementKeepsNamespace checks that -replace with create_before_destroy works for a namespace with objects.
func TestReplacementKeepsNamespace(t *testing.T) {
	t.Parallel()

	o := newStatesFixture(t).newObject(t, "namespace")
	s := o.newState("a")
	s.mustApply(change{})
	o.fill()

	if got := s.apply(s.plan(change{action: replace}), true); hasError(got) || !o.isFilled() {
		t.Errorf("got %q and kept the contents: %v, want no error", got, o.isFilled())
	}
}

// TestCreateAwaitsDelete checks a rename whose plan could leave no note: the create waits for the delete.
func TestCreateAwaitsDelete(t *testing.T) {
	t.Parallel()

	o := newStatesFixture(t).newObject(t, "config")
	s := o.newState("a")
	s.mustApply(change{})
	before := o.read()

	saved := s.plan(change{action: rename, byPlanner: true})
	o.dependencyTimeout = "1h"

	// Each step has its own provider, as with an alias.
	created := make(chan string, 1)
	go func() {
		_, diagnostics := s.start(false).create(saved.change)
		created <- diagnostics
	}()

	got := s.start(false).delete(saved.previous)
	got += testkit.Receive(t, "the create ends", created)

	if now := o.read(); hasError(got) || now.UID == "" || now.UID == before.UID {
		t.Errorf("got %q and the object %+v, want a new object", got, now)
	}
}

// TestStateLeavesForeignObject lets a state try each way to an object that another one manages.
func TestStateLeavesForeignObject(t *testing.T) {
	t.Parallel()

	f := newStatesFixture(t)

	// The plan of a rename leaves a note, with which a create of the same configuration takes the object over.
	renamed := f.newObject(t, "config").newState("owner")
	renamed.mustApply(change{})
	renamed.plan(change{action: rename})

	// The first state needs no adopt for this namespace.
	namespace := f.newObject(t, "namespace").newState("owner")
	namespace.name = api.DefaultNamespace
	namespace.mustApply(change{})

	// The previous state still has adopt = true from its own creation.
	adopted := f.newObject(t, "config")
	previous := adopted.newState("previous")
	previous.mustApply(change{adopts: true})
	adopted.newState("owner").mustApply(change{adopts: true})

	create := func(r *providerRun) string {
		r.plugin.server.DeclareLost("", "third") // only the objects of that state may be recovered
		_, diagnostics := r.create(change{})

		return diagnostics
	}
	planUpdate := func(r *providerRun) string {
		config := r.declare(change{adopts: true, label: "new"})
		return formatDiagnostics(r.planChange(previous.resource.value, config, previous.resource.private).Diagnostics)
	}
	update := func(r *providerRun) string {
		labels := tftypes.NewValue(tftypes.Map{ElementType: tftypes.String},
			map[string]tftypes.Value{"version": newString("new")})
		resp := r.plugin.change(r.typeName, previous.resource.value, attrs{"labels": labels})

		return formatDiagnostics(resp.Diagnostics)
	}
	remove := func(r *providerRun) string { return r.delete(previous.resource) }

	for name, test := range map[string]struct {
		state *tfState
		try   func(*providerRun) (diagnostics string)
		want  string
	}{
		"create during a rename":       {renamed.newState("other"), create, "already exists"},
		"create the default namespace": {namespace.newState("other"), create, "already exists"},
		"plan an update":               {previous, planUpdate, "managed by another configuration"},
		"apply a saved update":         {previous, update, "managed by another configuration"},
		"destroy":                      {previous, remove, "was not deleted"},
	} {
		before := test.state.read()

		if got := test.try(test.state.start(false)); !strings.Contains(got, test.want) {
			t.Errorf("%s: got the diagnostics %q, want %q", name, got, test.want)
		}

		if after := test.state.read(); after != before {
			t.Errorf("%s: got the object %+v, want it unchanged: %+v", name, after, before)
		}
	}
}

// checkPlan plans a change, and checks that this changes nothing and reports an existing object. It
// returns nil if the plan has failed.
func (s *tfState) checkPlan(c change) *savedPlan {
	before := s.read()
	p := s.plan(c)
	s.t.Logf("%s plans %+v: %s", s.dir, c, listSummaries(p.diagnostics))

	if after := s.read(); after != before {
		s.t.Fatalf("a plan changed the object from %+v to %+v", before, after)
	}

	isReplacement := p.previous != nil && c.action == replace
	if c.action != destroy && !isReplacement && before.UID != "" && !strings.Contains(p.diagnostics, "already exists") {
		s.t.Fatalf("the plan creates an object that exists, and has the diagnostics %q", p.diagnostics)
	}

	if isReplacement && !c.adopts && p.previous.claim != before.Claim {
		if !hasError(p.diagnostics) || !strings.Contains(p.diagnostics, "removed {") {
			s.t.Fatalf("the plan replaces the object of the other state, and has the diagnostics %q", p.diagnostics)
		}

		return nil
	}

	if !hasError(p.diagnostics) {
		return p
	}

	if !s.isFilled() || !strings.Contains(p.diagnostics, "moved") {
		s.t.Fatalf("the plan failed without a reason: %s", p.diagnostics)
	}

	return nil
}

// checkApply applies a plan unless Terraform would refuse it, and compares the result with the plan.
func (s *tfState) checkApply(p *savedPlan, createsFirst bool) {
	if p == nil || p.serial != s.serial {
		return
	}

	before := s.read()
	wasFilled := s.isFilled()
	isOwn := p.previous != nil && p.previous.claim == before.Claim
	isForeign := before.UID != "" && !isOwn
	creates := p.action != destroy
	adopts := creates && p.adopts

	got := s.apply(p, createsFirst)
	after := s.read()
	s.t.Logf("%s applies %+v, creates first: %v: %s", s.dir, p.change, createsFirst, listSummaries(got))

	if isForeign && !adopts && after != before {
		s.t.Fatalf("the object of the other state changed from %+v to %+v", before, after)
	}

	if wasFilled && p.action == rename && !s.isFilled() {
		s.t.Fatalf("a rename has emptied the object")
	}

	// Only these may fail, and the error has the way out.
	wayOut := ""

	switch {
	case isForeign && creates && !adopts:
		wayOut = "adopt = true"
	case isOwn && wasFilled:
		wayOut = "moved"
	case isOwn && creates && createsFirst && p.byPlanner:
		wayOut = "a token that may write"
	}

	switch {
	case hasError(got):
		if wayOut == "" || !strings.Contains(got, wayOut) {
			s.t.Fatalf("apply failed with %q, want the way out %q", got, wayOut)
		}
	case creates:
		if after.UID == "" || after.Claim != s.resource.claim || after.label != p.label {
			s.t.Fatalf("apply succeeded, but the object is %+v, want the claim %s", after, s.resource.claim)
		}
	case isOwn && after.UID != "":
		s.t.Fatalf("destroy succeeded, but the object exists: %s", got)
	case isForeign && p.previous != nil && !strings.Contains(got, "was not deleted"):
		s.t.Fatalf("destroy left the object, and has the diagnostics %q", got)
	}
}

func hasError(diagnostics string) bool { return strings.Contains("\n"+diagnostics, "\nerror ") }

// listSummaries returns the sorted diagnostics without the times and the advice in their details.
func listSummaries(diagnostics string) string {
	var summaries []string

	for line := range strings.Lines(diagnostics) {
		if strings.HasPrefix(line, "error ") || strings.HasPrefix(line, "warning ") {
			summary, _, _ := strings.Cut(line, "was last written")
			summaries = append(summaries, strings.TrimSpace(summary))
		}
	}

	slices.Sort(summaries)

	return strings.Join(summaries, "\n")
}
