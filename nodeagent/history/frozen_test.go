package history

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

// frozenSamples has the last step of each complete archive as its own build has read it: the sample of the machine, and
// that of the app shop/api. The format has no names of fields, so only values show that it is read correctly.
var frozenSamples = map[string][2]string{
	"99eab551": {
		`{"steps":1,"machine":{"cpu_millicores":1999,"memory":1496846336,"disk":30372368384}}`,
		`{"steps":1,"traffic":{},"usage":{"pods":1,"cpu":158,"memory":3301376}}`,
	},
	"7277ece2": {
		`{"steps":1,"machine":{"cpu_millicores":142,"memory":922849280,"disk":24019202048}}`,
		`{"steps":1,"traffic":{},"usage":{"pods":1,"cpu":130,"memory":2588672}}`,
	},
}

func TestFrozenPlots(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		store := New(a.Extract(t, "node/history"))
		window := series.Window{End: a.SavedAt(t).Truncate(series.Step), Step: series.Step, Points: 1}
		app := series.App("shop", "api")

		for i, query := range []Query{
			{Window: window, Machine: true},
			{Window: window, Traffic: app, Usage: []series.Subject{app}},
		} {
			report, err := store.Read(t.Context(), query)
			if err != nil {
				t.Fatal(err)
			}

			got, err := json.Marshal(report[0])
			if want := frozenSamples[a.Commit][i]; err != nil || string(got) != want {
				t.Errorf("got the sample %s (error %v), want %s", got, err, want)
			}
		}
	})
}
