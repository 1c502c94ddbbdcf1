package planned

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestAwaitSlowChange(t *testing.T) {
	shop := api.Namespaces.Ref("", "shop")
	for name, test := range map[string]struct {
		pause, request time.Duration // of Terraform and of the provider, before the change is planned
		warns, fails   bool
	}{
		"short pause":       {pause: 100 * time.Millisecond},
		"slow request":      {request: 2 * time.Second},
		"busy machine":      {pause: 2 * time.Second, warns: true},
		"very slow request": {request: 10 * time.Second, warns: true},
		"idle":              {pause: 10 * time.Second, warns: true, fails: true},
		"hanging request":   {request: time.Minute, warns: true, fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var (
					c            Changes
					wg           sync.WaitGroup
					warns, fails bool
				)
				wg.Go(func() {
					defer c.BeginRequest()()
					warns = !c.AwaitWarningResolved(t.Context(), api.PlanWarning{Requires: shop})
				})
				wg.Go(func() {
					defer c.BeginRequest()()
					fails = !c.AwaitNamespace(t.Context(), shop.Name)
				})
				time.Sleep(test.pause)
				end := c.BeginRequest()
				time.Sleep(test.request)
				c.RecordWrite(shop)
				end()
				wg.Wait()

				if warns != test.warns || fails != test.fails {
					t.Errorf("warns: %t, fails: %t; want %t and %t", warns, fails, test.warns, test.fails)
				}
			})
		})
	}
}

func never() bool { return false }

func TestWarningsDoNotDelayEachOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			c  Changes
			wg sync.WaitGroup
		)
		began := time.Now()

		for range 10 {
			wg.Go(func() {
				defer c.BeginRequest()()
				c.AwaitBeforeWarning(t.Context(), never)
			})
			time.Sleep(time.Millisecond)
		}

		wg.Wait()

		if took := time.Since(began); took >= 2*warningLimits.idle {
			t.Errorf("ten warnings took %s, want about %s", took, warningLimits.idle)
		}
	})
}

func TestResourceWaitsOnceForAllItsWarnings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Changes
		defer c.BeginRequest()()
		began := time.Now()

		for range 5 {
			c.AwaitBeforeWarning(t.Context(), never)
		}

		if took := time.Since(began); took != warningLimits.idle {
			t.Errorf("five warnings took %s, want %s", took, warningLimits.idle)
		}
	})
}

func TestFailedPlanWaitsOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Changes
		began := time.Now()

		for range 100 {
			end := c.BeginRequest()
			c.AwaitBeforeError(t.Context(), never)
			end()
		}

		if took := time.Since(began); took != errorLimits.idle {
			t.Errorf("100 errors took %s, want %s", took, errorLimits.idle)
		}
	})
}
