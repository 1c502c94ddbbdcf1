// Package browsertest starts Chromium for tests.
package browsertest

import (
	"context"
	"testing"

	"github.com/chromedp/chromedp"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// New starts a browser with a profile of its own. It ends with the test.
func New(t testing.TB) context.Context {
	t.Helper()

	ctx, cancel := chromedp.NewExecAllocator(context.Background(),
		chromedp.ExecPath("chromium"),
		chromedp.NoSandbox,
		chromedp.Headless,
		chromedp.DisableGPU,
		chromedp.WSURLReadTimeout(testkit.Timeout),
		// Work that a new profile starts in the background only costs CPU time.
		chromedp.NoFirstRun,
		chromedp.Flag("disable-background-networking", true),
		chromedp.Flag("disable-component-update", true),
		chromedp.Flag("disable-extensions", true),
		chromedp.Flag("disable-sync", true),
		// Each window would load pages for its address bar, and each navigation would start a process.
		chromedp.Flag("disable-features",
			"InitialWebUI,WebUIOmniboxPopup,WebUIOmniboxAimPopup,SpareRendererForSitePerProcess,BackForwardCache"),
		// Without a GPU, the pulse of the live indicator would be drawn with the CPU all the time.
		chromedp.Flag("force-prefers-reduced-motion", true),
		// On a busy machine, a tab must not be slowed down or taken for hung.
		chromedp.Flag("disable-background-timer-throttling", true),
		chromedp.Flag("disable-renderer-backgrounding", true),
		chromedp.Flag("disable-hang-monitor", true),
	)
	t.Cleanup(cancel)

	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)

	if err := chromedp.Do(ctx, chromedp.EmulateViewport(1400, 900)); err != nil {
		t.Fatalf("start the browser: %v", err)
	}

	return ctx
}
