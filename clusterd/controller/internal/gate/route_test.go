package gate

import (
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestJudgeRoute(t *testing.T) {
	type count = api.ResponseCount

	failing := func(newest, oldest, paths, clients int) []count {
		return repeat(newest, oldest, count{Requests: 2, Failed: 2, FailedPaths: paths, FailedClients: clients})
	}

	var rare, rareThird []count
	for age := 0; age < api.ResponseSeconds; age += 30 {
		rare = append(rare, count{Age: age, Requests: 1, Failed: 1, FailedPaths: 0b111})
		rareThird = append(rareThird, count{Age: age, Requests: 3, Failed: 1, Unprovoked: 1})
	}

	scanned := repeat(0, 180, count{Requests: 5, Failed: 1, FailedPaths: allClients, FailedClients: 1})
	behindProxy := repeat(0, 180, count{Requests: 6, Failed: 2, Unprovoked: 1, FailedClients: 1})
	oneCaller := repeat(0, 180, count{Requests: 3, Failed: 1, AfterSuccess: 1, FailedPaths: 1, FailedClients: 1})
	luckyScanner := repeat(0, 180, count{Requests: 50, Failed: 10, AfterSuccess: 1, FailedClients: 1})
	outage := failing(20, 180, 0b111, 0b111)

	for name, c := range map[string]struct {
		seconds   []count
		was, want RouteVerdict
	}{
		"idle":                       {nil, FewFail, FewFail},
		"all paths fail":             {failing(0, 20, 0b111, 1), FewFail, MostFail},
		"one path fails for all":     {failing(0, 20, 1, 0b111), FewFail, MostFail},
		"two visitors a minute":      {rare, FewFail, MostFail},
		"a scanner repeats one path": {failing(0, 180, 1, 1), FewFail, FewFail},
		"a burst":                    {failing(0, 5, 0b111, 0b111), FewFail, FewFail},
		"after a long healthy time":  {slices.Concat(failing(0, 20, 0b111, 1), answered(20, 180, 2, 0)), FewFail, MostFail},
		"a third remains of most":    {answered(0, 60, 3, 1), MostFail, MostFail},
		"a tenth remains of most":    {answered(0, 60, 10, 1), MostFail, SomeFail},
		"repaired":                   {slices.Concat(answered(0, 10, 2, 0), failing(10, 180, 0b111, 1)), MostFail, FewFail},
		"one error after a repair":   {slices.Concat(answered(0, 1, 2, 1), answered(1, 20, 2, 0), outage), FewFail, FewFail},

		"a third for 70 s":           {slices.Concat(answered(0, 70, 6, 2), answered(70, 180, 6, 0)), FewFail, SomeFail},
		"a third for 30 s":           {slices.Concat(answered(0, 20, 6, 0), answered(20, 50, 6, 2), answered(50, 180, 6, 0)), FewFail, FewFail},
		"a third behind a proxy":     {behindProxy, FewFail, SomeFail},
		"a third of a few requests":  {rareThird, FewFail, FewFail},
		"a scanner tries many paths": {scanned, FewFail, FewFail},
		"a scanner finds some pages": {luckyScanner, FewFail, FewFail},
		"a third for one caller":     {oneCaller, FewFail, SomeFail},
		"one caller for 30 s":        {slices.Concat(oneCaller[:30], answered(30, 180, 3, 0)), FewFail, FewFail},
		"5 % do not begin it":        {answered(0, 180, 100, 5), FewFail, FewFail},
		"6 % begin it":               {answered(0, 180, 100, 6), FewFail, SomeFail},
		"3 % do not end it":          {answered(0, 180, 100, 3), SomeFail, SomeFail},
		"a pause does not end it":    {slices.Concat(answered(0, 20, 10, 0), answered(20, 180, 10, 3)), SomeFail, SomeFail},
		"a minute without ends it":   {slices.Concat(answered(0, 60, 10, 0), answered(60, 180, 10, 3)), SomeFail, FewFail},
	} {
		t.Run(name, func(t *testing.T) {
			if got, sum := JudgeRoute(c.seconds, c.was); got != c.want {
				t.Errorf("got %d for %+v, want %d", got, sum, c.want)
			}
		})
	}
}

func TestSteadyErrorRateDoesNotFlap(t *testing.T) {
	for percent, want := range map[int]int{1: 0, 7: 1, 33: 1} {
		for _, perSecond := range []int{2, 6, 50} {
			random := rand.New(rand.NewPCG(1, 2))
			verdict, changes := FewFail, 0

			var seconds []api.ResponseCount

			for range 3600 {
				failed := 0

				for range perSecond {
					if random.IntN(100) < percent {
						failed++
					}
				}

				seconds = append(
					answered(0, 1, perSecond, failed),
					seconds[:min(len(seconds), api.ResponseSeconds-1)]...)
				for age := range seconds {
					seconds[age].Age = age
				}

				next, _ := JudgeRoute(seconds, verdict)
				if (next == FewFail) != (verdict == FewFail) {
					changes++
				}

				verdict = next
			}

			if changes != want {
				t.Errorf(
					"%d %% of %d requests a second: got %d changes in an hour, want %d",
					percent,
					perSecond,
					changes,
					want,
				)
			}
		}
	}
}

func TestAlertHasThresholdOfStatus(t *testing.T) {
	rules, err := os.ReadFile("../../../../examples/monitoring/rules.yml")
	if err != nil {
		t.Fatal(err)
	}

	want := fmt.Sprint(float64(api.RouteErrorPercent) / 100)

	got := regexp.MustCompile(`alert: RouteErrors\s+expr: .* > ([\d.]+)`).FindSubmatch(rules)
	if got == nil || string(got[1]) != want {
		t.Errorf("got %q, want the alert RouteErrors with the threshold %s", got, want)
	}
}
