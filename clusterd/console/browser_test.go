package console_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/console"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// runningConsole is a console with a browser that is logged in.
type runningConsole struct {
	*console.Console
	url     string
	browser context.Context
	ended   <-chan error
}

// startConsole serves a console with the credentials of a client, and opens it.
func startConsole(t testing.TB, c *client.Client) *runningConsole {
	t.Helper()

	if _, err := exec.LookPath("chromium"); err != nil {
		t.Fatal("chromium is missing: run make deps")
	}

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}

	ui, err := console.New(console.Config{
		Client:   c,
		Host:     listener.Addr().String(),
		OpenExec: echoShell,
		Log:      hclog.NewNullLogger(),
	})
	if err != nil {
		t.Fatal(err)
	}

	server := &http.Server{Handler: ui.Handler()}
	go server.Serve(listener)
	t.Cleanup(func() { server.Close() })
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- ui.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	r := &runningConsole{ui, "http://" + listener.Addr().String(), newBrowser(t), ended}
	r.open(t, ui.Link())

	return r
}

// newBrowser starts a browser with a profile of its own. Errors on its pages fail the test.
func newBrowser(t testing.TB) context.Context {
	t.Helper()
	ctx, cancel := chromedp.NewExecAllocator(
		context.Background(), chromedp.ExecPath("chromium"), chromedp.NoSandbox, chromedp.Headless, chromedp.DisableGPU,
	)
	t.Cleanup(cancel)
	ctx, cancel = chromedp.NewContext(ctx)
	t.Cleanup(cancel)
	ctx, cancel = context.WithTimeout(ctx, 5*time.Minute)
	t.Cleanup(cancel)

	if err := chromedp.Do(ctx, chromedp.EmulateViewport(1400, 900)); err != nil {
		t.Fatalf("start the browser: %v", err)
	}

	return ctx
}

// watchErrors fails the test for each error that a page logs while the test runs, except those that
// contain an allowed text.
func watchErrors(t testing.TB, browser context.Context, allowed ...string) {
	ctx, cancel := context.WithCancel(browser)
	messages := chromedp.Console(ctx)
	var wg sync.WaitGroup
	t.Cleanup(func() {
		cancel()
		wg.Wait()
	})
	wg.Go(func() {
		for m, err := range messages {
			if err != nil {
				return
			}

			isAllowed := false
			for _, text := range allowed {
				isAllowed = isAllowed || strings.Contains(m.Text, text)
			}

			if (m.Type == "error" || m.Type == chromedp.ConsoleException) && !isAllowed {
				t.Errorf("the page logs an error: %s %s", m.Text, m.URL)
			}
		}
	})
}

// open shows an address and waits until the page has content.
func (r *runningConsole) open(t testing.TB, address string) {
	t.Helper()

	if strings.HasPrefix(address, "/") {
		address = r.url + address
	}

	if err := chromedp.Do(r.browser, chromedp.Navigate(address)); err != nil {
		t.Fatalf("open %s: %v", address, err)
	}

	r.await(
		t,
		`document.querySelector('h1')?.textContent && !/^(Loading|Reading)/.test(document.querySelector('h1').textContent)`,
	)
}

// await waits until a JavaScript expression is true.
func (r *runningConsole) await(t testing.TB, expression string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(r.browser, 30*time.Second)
	defer cancel()

	_, err := chromedp.Run(ctx, chromedp.Poll[any](expression, chromedp.WithPollingInterval(50*time.Millisecond)))
	if err != nil {
		text, _ := chromedp.Run(r.browser, chromedp.Evaluate[string]("document.body.innerText"))
		t.Fatalf("waiting for %s: %v; the page shows:\n%s", expression, err, text)
	}
}

// awaitText waits until the page shows a text.
func (r *runningConsole) awaitText(t testing.TB, text string) {
	t.Helper()
	r.await(t, fmt.Sprintf("document.body.innerText.includes(%q)", text))
}

// text returns what the page shows.
func (r *runningConsole) text(t testing.TB) string {
	t.Helper()

	text, err := chromedp.Run(r.browser, chromedp.Evaluate[string]("document.body.innerText"))
	if err != nil {
		t.Fatal(err)
	}

	return text
}

// click clicks the first link or button whose text contains the given one.
func (r *runningConsole) click(t testing.TB, text string) {
	t.Helper()
	find := fmt.Sprintf(`[...document.querySelectorAll('main a, main button')].find(e => e.textContent.includes(%q))`,
		text)
	r.await(t, find)

	if _, err := chromedp.Run(r.browser, chromedp.Evaluate[any](find+".click()")); err != nil {
		t.Fatalf("click on %q: %v", text, err)
	}
}

// press presses keys.
func (r *runningConsole) press(t testing.TB, keys string) {
	t.Helper()

	if err := chromedp.Do(r.browser, chromedp.KeyEvent(keys)); err != nil {
		t.Fatal(err)
	}
}

var errNoPod = errors.New("pod web-1 does not exist")

func skipIfShort(t testing.TB) {
	if testing.Short() {
		t.Skip("starts a browser")
	}
}

// imageDir is where TestPages writes the screenshots of the documentation, if it is set.
var imageDir = os.Getenv("CONSOLE_IMAGES")
