package migrate

import (
	"encoding/json"
	"fmt"
	"reflect"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The archives in internal/test/frozen cover the common shapes. These are the rare ones, and those that must stay.
func TestUpgradeConvertsOnlyEarlierShapes(t *testing.T) {
	app := reflect.TypeFor[api.AppSpec]()
	volume := reflect.TypeFor[api.VolumeStatus]()

	for name, c := range map[string]struct {
		of           reflect.Type
		stored, want string // want is empty if nothing changes
	}{
		"keys of users":       {of: app, stored: `{"env":{"pull_auth":"a"},"mounts":{"memory":{"scratch":"1Mi"}}}`},
		"today's order":       {of: app, stored: `{"memory":"1Gi", "init":[{"name":"b"},{"name":"a"}]}`},
		"value of wrong type": {of: app, stored: `{"init":7,"mounts":[1],"health":{"grpc":{}}}`},
		"texts of users":      {app, `{"pull_auth":"a","args":["<&>"]}`, `{"args":["<&>"],"pull_secret":"a"}`},
		"init containers": {
			app,
			`{"init":{"b":{},"a":{"mounts":{"/x":{"memory":true}}}}}`,
			`{"init":[{"mounts":{"/x":{"in_memory":true}},"name":"a"},{"name":"b"}]}`,
		},
		"gRPC": {
			app,
			`{"health":{"grpc":"","live":{"grpc":"shop"}}}`,
			`{"health":{"grpc":true,"live":{"grpc":true,"grpc_service":"shop"}}}`,
		},
		"32-bit profile": {app, `{"security":{"seccomp":"32bit"}}`, `{"security":{"seccomp":"default"}}`},
		"spec of a rollout": {
			reflect.TypeFor[api.AppStatus](),
			`{"history":[{"asked":"x","spec":{"scale":{"cpu":50}}}]}`,
			`{"history":[{"contents_hash":"x","spec":{"scale":{"cpu_percent":50}}}]}`,
		},
		"secret of another namespace": {
			reflect.TypeFor[api.Backup](),
			`{"secret":"ops/s3"}`,
			`{"secret":{"name":"s3","namespace":"ops"}}`,
		},
		"join token": {of: reflect.TypeFor[api.TokenSpec](), stored: `{"role":"node"}`},
		"volume in doubt": {
			volume,
			`{"unconfirmed":"data_ambiguous","accepts_empty":true,"check_request":"c"}`,
			`{"hold":{"state":"ambiguous","check_id":"c"}}`,
		},
		"volume of silent nodes": {volume, `{"unconfirmed":"nodes_unreported"}`, `{"hold":{"state":"awaiting_nodes"}}`},
		"unchecked backups":      {volume, `{"check_request":"c"}`, `{"hold":{"state":"awaiting_backups","check_id":"c"}}`},
		"chosen data":            {volume, `{"accepts_empty":true}`, `{"hold":{"state":"released"}}`},
	} {
		t.Run(name, func(t *testing.T) {
			want := c.want
			if want == "" {
				want = c.stored
			}

			for _, input := range []string{c.stored, want} {
				if got, err := Upgrade(c.of, []byte(input)); string(got) != want || err != nil {
					t.Errorf("%s: got %s (error %v), want %s", input, got, err, want)
				}
			}
		})
	}
}

func TestJobRunsAgainOnlyIfItWasDue(t *testing.T) {
	// 82362865 has computed the revision of this effective spec.
	const effective = `{"image":"a:1","args":["<&>"],"pull_auth":"hub","retries":1,"triggers":{"a":"b"},"suspend":true}`

	var today api.JobSpec
	if err := Unmarshal([]byte(effective), &today); err != nil {
		t.Fatal(err)
	}

	withoutRenamed := today
	withoutRenamed.PullSecret = ""

	for stored, want := range map[string]string{withoutRenamed.Revision(): today.Revision(), "pocs2a": today.Revision(), "before": "before"} {
		var job api.Job

		err := Unmarshal(fmt.Appendf(nil, `{"effective":%s,"status":{"revision":%q}}`, effective, stored), &job)
		if err != nil || job.Status.Revision != want {
			t.Errorf("revision %s: got %s (error %v), want %s", stored, job.Status.Revision, err, want)
		}
	}
}

func TestSavedValuesKeepTheirBytes(t *testing.T) {
	const want = `{"a":"tdGFiY2Q=","b":"bAAE=","c":"t"}`

	for _, stored := range []string{
		`{"a":{"text":"tabcd"},"b":{"binary":"AAE="},"c":{}}`,
		want,
	} {
		values := decode[object]([]byte(stored))
		markValues(values)

		if got := string(encode(values)); got != want {
			t.Errorf("%s: got %s, want %s", stored, got, want)
		}
	}
}

func TestJournalMayHaveANodeNamedServices(t *testing.T) {
	line := `{"services":{"meta":{"name":"services"}}}`

	if got := UpgradeJournal(reflect.TypeFor[map[string]*api.Node](), json.RawMessage(line)); string(got) != line {
		t.Errorf("got %s, want %s", got, line)
	}
}
