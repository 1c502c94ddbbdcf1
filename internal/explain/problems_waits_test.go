package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestWhatWaitsTooLongIsProblem(t *testing.T) {
	const (
		recently = `"2026-03-02T11:58:00Z"`
		earlier  = `"2026-03-02T11:00:00Z"`
	)

	for object, want := range map[string]api.Reason{
		`job j "status":{"secret_waits":{"secret/db":{"since":` + earlier + `}}}`:  api.ReasonSecretHeld,
		`job j "status":{"secret_waits":{"secret/db":{"since":` + recently + `}}}`: "",
		`server s "status":{"role":"voter","slow_disk":true}`:                      api.ReasonServerDiskSlow,
		`server s "status":{"role":"learner","started_at":` + earlier + `}`:        api.ReasonServerNotVoting,
		`server s "status":{"role":"learner","started_at":` + recently + `}`:       "",
		`server s "status":{"role":"joining"}`:                                     api.ReasonServerNotVoting,
		`nodepool p "status":{"failed_at":` + earlier + `}`:                        api.ReasonPoolTooSmall,
		`nodepool p "status":{"failed_at":"2026-03-01T11:00:00Z"}`:                 "",
	} {
		objects := []api.Any{parseProblemObject(t, object)}

		var got api.Reason
		for _, p := range listProblems(newCluster(problemTime, objects...)) {
			got += p.Reason
		}

		if got != want {
			t.Errorf("%s: got %q, want %q", object, got, want)
		}
	}
}

func TestTeamLearnsThatItsJobWaitsForNode(t *testing.T) {
	objects := []api.Any{
		parseProblemObject(t, `node w1 "status":{"health":{"verdict":"agent_down"}}`),
		parseProblemObject(t, `job report `),
		parseProblemObject(t, `job other `),
		parseProblemObject(t, `pod a "spec":{"job":"report","node":"w1"}`),
		parseProblemObject(t, `pod b "spec":{"job":"report","node":"w1"}`),
		parseProblemObject(t, `pod c "spec":{"job":"other","node":"w2"}`),
	}

	got := newCluster(
		problemTime,
		objects...).Report().
		SelectProblems(func(r api.Ref) bool { return r.Namespace != "" })
	if len(got) != 1 || got[0].Object != api.Jobs.Ref("shop", "report") {
		t.Errorf("got %+v, want one problem of the job report", got)
	}
}

func TestNotes(t *testing.T) {
	for fields, want := range map[string]string{
		`"status":{"history":[{"phase":"rolled_back","ended_at":"2026-03-02T11:58:00Z"}]}`: "was rolled back",
		`"status":{"history":[{"phase":"rolled_back","ended_at":"2026-03-01T11:58:00Z"}]}`: "",
		`"status":{"history":[{"phase":"rolled_back","ended_at":"2026-03-02T11:30:00Z"}]}`: "was rolled back",
		`"status":{"killed_at_stop":"main"}`:                                               "set init_process = true",
		`"effective":{"init_process":true},"status":{"killed_at_stop":"main"}`:             "Let the program exit",
	} {
		got := ""
		for _, note := range newCluster(problemTime, parseProblemObject(t, "app web "+fields)).Report().Notes {
			got += note.Message + note.Fix
		}

		if !strings.Contains(got, want) || (got == "") != (want == "") {
			t.Errorf("%s: got %q, want %q", fields, got, want)
		}
	}
}
