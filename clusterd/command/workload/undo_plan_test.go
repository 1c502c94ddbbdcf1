package workload

import (
	"encoding/json"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// buildUndoable returns an app or job from its name and its generations, oldest first and separated by semicolons. Each
// has an image, and may have the words @MINUTE, secret=VERSION, config=VERSION, pin=VERSION, env=VALUE, volume=NAME,
// run=ID, replicas=N, undo, rollback, and a phase. The names cron and migrate are jobs, and db is stateful.
func buildUndoable(t *testing.T, name, generations string) undoable {
	t.Helper()

	extra := map[string]string{"cron": `,"schedule":"@daily"`, "db": `,"stateful":{}`}[name]

	var history []api.Rollout

	for i, text := range strings.Split(generations, ";") {
		words := strings.Fields(text)
		values := map[string]string{"secret": "0", "replicas": "1"}
		r := api.Rollout{Number: int64(i + 1), Generation: int64(i + 1), Image: words[0], Phase: api.RolloutComplete}
		minute := i

		for _, word := range words[1:] {
			switch key, value, hasValue := strings.Cut(word, "="); {
			case hasValue:
				values[key] = value
			case word[0] == '@':
				minute, _ = strconv.Atoi(word[1:])
			case word == "undo":
				r.Reason = api.ReasonUndo
			case word == "rollback":
				r.RollbackOf = r.Generation - 1
			default:
				r.Phase = api.RolloutPhase(word)
			}
		}

		r.StartedAt = time.Unix(int64(minute)*60, 0)
		r.Origin = &api.Origin{Run: values["run"]}
		r.Contents = map[string]string{"config/web": values["config"]}
		r.Spec = fmt.Appendf(nil,
			`{"image":%q,"env":{"A":%q},"secrets":{"P":"db/password@%s"},"configs":{"C":%q},`+
				`"mounts":{"/data":{"volume":%q}},"replicas":%s%s}`,
			r.Image, values["env"], values["secret"], strings.TrimSuffix("web/c@"+values["pin"], "@"),
			values["volume"], values["replicas"], extra)
		history = append([]api.Rollout{r}, history...)
	}

	meta := api.Meta{Namespace: "default", Name: name, Generation: history[0].Generation}

	var object api.Any = &api.App{Meta: meta, Status: api.AppStatus{Rollout: history[0], History: history[1:]}}
	if name == "cron" || name == "migrate" {
		object = &api.Job{Meta: meta, Status: api.JobStatus{History: history}}
	}

	if err := json.Unmarshal(history[0].Spec, object.GetSpec()); err != nil {
		t.Fatal(err)
	}

	return newUndoable(object, history[0].Spec)
}

// summarize returns the image, the variable and the versions of secret and config that a step writes.
func summarize(t *testing.T, step undoStep) string {
	t.Helper()

	switch {
	case step.isStuck:
		return "stuck"
	case step.restored == nil:
		return "stays"
	}

	var spec api.PodTemplate
	if err := json.Unmarshal(step.restored.Spec, &spec); err != nil {
		t.Fatal(err)
	}

	_, _, version := api.ContentKey(spec.Secrets["P"])
	if _, _, pin := api.ContentKey(spec.Configs["C"]); pin != "" {
		version += " pin=" + pin
	}

	return strings.Join(strings.Fields(spec.Image+" "+spec.Env["A"]+" secret="+version), " ")
}

func TestUndoOfOneApp(t *testing.T) {
	for name, c := range map[string]struct {
		generations string
		to          int64
		want        string
	}{
		"new password since":    {"crm:1; crm:2; crm:2 secret=1", 0, "crm:1 secret=1"},
		"--to keeps it, too":    {"crm:1; crm:2; crm:2 secret=1", 1, "crm:1 secret=1"},
		"changed variable":      {"crm:1 env=a; crm:1 env=b", 0, "crm:1 a secret=0"},
		"paused":                {"crm:1; crm:2 paused", 0, "crm:1 secret=0"},
		"twice":                 {"crm:0; crm:1; crm:2; crm:1 undo", 0, "stays"},
		"twice, for a variable": {"crm:1 env=a; crm:1 env=b; crm:1 env=a undo; crm:1 env=a secret=1", 0, "stays"},
		"next release":          {"crm:1; crm:2; crm:1 undo; crm:3", 0, "crm:1 secret=0"},
		"the undo has failed":   {"crm:1; crm:2; crm:1 undo rolled_back; crm:2 rollback", 0, "crm:1 secret=0"},
		"--to a failed one":     {"crm:1; crm:2 rolled_back; crm:1 rollback", 2, "crm:2 secret=0"},
		"and back from it":      {"crm:1; crm:2 rolled_back; crm:1 rollback; crm:2 undo", 0, "crm:1 secret=0"},

		"config by name":       {"crm:1 config=a; crm:2 config=b", 0, "crm:1 secret=0 pin=a"},
		"config with --to":     {"crm:1 config=a; crm:2 config=b", 1, "crm:1 secret=0 pin=a"},
		"unchanged config":     {"crm:1 config=a; crm:2 config=a", 0, "crm:1 secret=0"},
		"paused by its config": {"crm:0 config=a; crm:1 config=a; crm:1 config=b paused", 0, "crm:1 secret=0 pin=a"},
		"twice, with a config": {"crm:0; crm:1 config=a; crm:2 config=b; crm:1 config=a pin=a undo", 0, "stays"},
		"further back":         {"crm:0 config=a; crm:1 config=a pin=a undo", 1, "crm:0 secret=0 pin=a"},
	} {
		step, err := planUndo(buildUndoable(t, "web", c.generations), c.to)
		if got := summarize(t, step); err != nil || got != c.want {
			t.Errorf("%s: got %q (%v), want %q", name, got, err, c.want)
		}
	}
}

func TestUndoOfAPausedSecretDowngradesNothing(t *testing.T) {
	_, err := planUndo(buildUndoable(t, "db", "postgres:16; postgres:17; postgres:17 secret=1 paused"), 0)
	if err == nil || !strings.HasSuffix(err.Error(), "clusterd rollout undo app/db -n default --to 1") {
		t.Errorf("got %v, want a refusal with the command for the previous image", err)
	}
}

func TestUndoSaysThatItSkipsAChangeOfReplicas(t *testing.T) {
	for name, c := range map[string]struct {
		generations string
		to          int64
		want        bool
	}{
		"scaled":            {"crm:1; crm:2; crm:2 replicas=3", 0, true},
		"stopped":           {"crm:1; crm:2; crm:2 replicas=0; crm:2 replicas=0 secret=1", 0, true},
		"with the release":  {"crm:1; crm:2 replicas=3", 0, false},
		"only a new secret": {"crm:1; crm:2; crm:2 secret=1", 0, false},
		"--to restores it":  {"crm:1; crm:2; crm:2 replicas=3", 1, false},
	} {
		step, err := planUndo(buildUndoable(t, "web", c.generations), c.to)
		if err != nil || strings.Contains(step.String(), "number of pods stays") != c.want {
			t.Errorf("%s: got %q (%v), want a line about the number of pods: %t", name, step, err, c.want)
		}
	}
}

func TestUndoOfAProduct(t *testing.T) {
	const (
		released = "crm:1; crm:2 @10"
		back     = "crm:1 secret=0"
	)

	// Each object has its generations, and what the undo does with it.
	for name, product := range map[string]map[string][2]string{
		"new password after the release": {
			"web":     {released + "; crm:2 secret=1 @20", "crm:1 secret=1"},
			"cron":    {released + "; crm:2 secret=1 @20", "crm:1 secret=1"},
			"migrate": {released, "stays"},
			"db":      {"postgres:16; postgres:16 secret=1 @20", "stays"},
		},
		"web was rolled back": {
			"web":    {"crm:0; " + released + " rolled_back; crm:1 rollback @11", "stays"},
			"worker": {released, back},
		},
		"nothing has got the release": {
			"web":    {"crm:0; " + released + " rolled_back; crm:1 rollback @11", "stays"},
			"worker": {"crm:0; crm:1", "stays"},
		},
		"other programs were updated": {
			"web":   {released, back},
			"redis": {"redis:6; redis:7 @9", "stays"},
			"db":    {"postgres:16; postgres:17 @20", "stays"},
		},
		"second run": {
			"web":    {"crm:0; " + released + "; crm:1 undo @20", "stays"},
			"worker": {"crm:0; " + released, back},
			"redis":  {"redis:6; redis:7 @9", "stays"},
		},
		"canary and pause": {
			"web":    {released + " in_progress", back},
			"worker": {released + " paused", back},
		},
		"setting changed since": {"web": {released + "; crm:2 env=b @20", back}},
		"several images": {
			"web":    {"crm:1; crm:2 run=7 @10", back},
			"api":    {"api:1; api:2 @9", "api:1 secret=0"},
			"worker": {"work:a; work:b run=7 @9", "work:a secret=0"},
			"db":     {"postgres:1; postgres:2 run=7 @9", "stays"},
		},
		"the only app has uploads": {"web": {released + " volume=a", back}, "cron": {released, back}},
		"stateful app with the same image": {
			"web": {released, back},
			"db":  {released, "stays"},
		},
		"job with the image of the database": {
			"web":  {released, back},
			"db":   {"postgres:16; postgres:17 @8", "stays"},
			"cron": {"postgres:16; postgres:17 @9", "stays"},
		},
		"shared uploads": {
			"web":    {released + " volume=a", back},
			"worker": {released + " volume=a", back},
		},
		"uploads of one app":   {"web": {released + " volume=a", back}, "worker": {released, back}},
		"added by the release": {"web": {released, back}, "worker": {"crm:2 @10", "stuck"}},
	} {
		t.Run(name, func(t *testing.T) {
			var objects []undoable

			want, got := map[string]string{}, map[string]string{}

			for object, c := range product {
				objects = append(objects, buildUndoable(t, object, c[0]))
				want[object] = c[1]
			}

			newest := findNewestRelease(objects)
			for _, object := range objects {
				got[object.object.GetMeta().Name] = summarize(t, planReleaseUndo(object, *newest))
			}

			if !maps.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		})
	}
}
