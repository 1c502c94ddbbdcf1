//go:build linux && long

package machinetest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/chromedp"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// frontEndConfig has a single-page app with Socket.IO. The verbs are the number of the release, the attribute update,
// and the directory of the scripts.
const frontEndConfig = `
resource "clusterd_app" "site" {
  name    = "site"
  image   = "socketio:4"
  command = ["node", "/srv/server.js"]
  memory  = "256Mi"
  ports   = { http = 3000 }
  health  = { http = "/" }
  env     = { RELEASE = "%[1]d" }
  update  = %[2]s
  files   = { for name in fileset("%[3]s", "*.js") : "/srv/${name}" => { content = file("%[3]s/${name}") } }
}

resource "clusterd_service" "site" {
  name  = "site"
  app   = clusterd_app.site.name
  ports = { http = { port = 80 } }
}

resource "clusterd_route" "site" {
  name    = "site"
  hosts   = ["localhost"]
  http    = "only"
  service = clusterd_service.site.name
}
`

// TestFrontEndReleases releases a bundled front end while Chromium loads it and Socket.IO's client connects to it.
// CLUSTERD_RELEASES is the number of releases. Every fifth, from the first, has a canary that waits.
func TestFrontEndReleases(t *testing.T) {
	testkit.Require(t, testkit.Program("chromium", "node", "ip"))

	releases, err := strconv.Atoi(os.Getenv("CLUSTERD_RELEASES"))
	if err != nil {
		releases = 1
	}

	scripts := testkit.Path("internal/test/machinetest/testdata/frontend")
	c := startClusterWith(t, "frontend", 2, 1)
	c.loadImages(t, "socketio-4")

	m := c.terraform(t, fmt.Sprintf(frontEndConfig, 0, "null", scripts))
	m.apply(t)

	urls := c.startRelays(t)
	loadPage, shakeHands := startPageLoader(t), c.startSocketClient(t)

	for _, url := range urls {
		testkit.EventuallyNoError(t, "the first version serves", func() error {
			_, pageErr := loadPage(url)
			_, handshakeErr := shakeHands(url)

			return errors.Join(pageErr, handshakeErr)
		})
	}

	for n := 1; n <= releases; n++ {
		hasCanary, update := n%5 == 1, "null"
		if hasCanary {
			update = "{ canary = 1 }"
		}

		stopPages, stopHandshakes := repeatVisit(t, urls, loadPage), repeatVisit(t, urls, shakeHands)

		m.write(t, fmt.Sprintf(frontEndConfig, n, update, scripts))
		m.apply(t)

		if hasCanary {
			time.Sleep(10 * time.Second) // somebody watches the canary
			c.must(t, "rollout", "promote", "app/site")
			c.must(t, "rollout", "status", "app/site")
		}

		testkit.Eventually(t, "the old pod has ended", func() bool { return len(c.pods(t, "site")) == 1 })

		pages, handshakes := stopPages(), stopHandshakes()
		t.Logf("release %d, canary %t\npages: %s\nhandshakes: %s", n, hasCanary, pages, handshakes)

		// The visits that are under way when the old pod stops may break. So may a handshake whose client moves to the
		// new pod between two of its requests.
		if len(pages.broken) > 1 || len(handshakes.broken) > 2 {
			t.Errorf("release %d broke too many visits, want at most 1 page and 2 handshakes", n)
		}

		if release := strconv.Itoa(n); pages.served[release] == 0 || handshakes.served[release] == 0 {
			t.Errorf("release %d has not served both a page and a handshake", n)
		}
	}
}

// visitFunc uses a site once, and returns the release that has served it.
type visitFunc func(url string) (release string, err error)

// visitResults has the results of repeatVisit.
type visitResults struct {
	tried  int
	served map[string]int // by release
	broken []string
}

func (r visitResults) String() string {
	return fmt.Sprintf("%d tried, %d broken %q, served by release %v", r.tried, len(r.broken), r.broken, r.served)
}

// repeatVisit visits the URLs in turn, one at a time, until stop is called.
func repeatVisit(t *testing.T, urls []string, visit visitFunc) (stop func() visitResults) {
	var visitor sync.WaitGroup

	results := visitResults{served: map[string]int{}}
	ctx, cancel := context.WithCancel(t.Context())

	visitor.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(200 * time.Millisecond) {
			release, err := visit(urls[results.tried%len(urls)])
			results.tried++

			if err != nil {
				results.broken = append(results.broken, time.Now().Format("15:04:05.000 ")+err.Error())
			} else {
				results.served[release]++
			}
		}
	})
	t.Cleanup(visitor.Wait)

	return func() visitResults {
		cancel()
		visitor.Wait()

		return results
	}
}

// startPageLoader starts Chromium without a cache. A visit loads the page and uses its button, which takes the HTML
// and three chunks, one after the other.
func startPageLoader(t *testing.T) visitFunc {
	const pay = `rendered.then(() => document.querySelector("button").onclick())`

	browser := browsertest.New(t)

	_, err := chromedp.Call(browser, network.SetCacheDisabled, network.SetCacheDisabledParams{CacheDisabled: true})
	if err != nil {
		t.Fatal(err)
	}

	return func(url string) (string, error) {
		ctx, cancel := context.WithTimeout(browser, testkit.Timeout)
		defer cancel()

		if err := chromedp.Do(ctx, chromedp.Navigate(url)); err != nil {
			return "", err
		}

		return chromedp.Run(ctx, chromedp.Evaluate[string](pay, chromedp.EvalAwaitPromise))
	}
}

// startSocketClient runs testdata/frontend/client.js on this machine. The pod bundles it, because only the image has
// the library.
func (c *cluster) startSocketClient(t *testing.T) visitFunc {
	script := t.TempDir() + "/client.js"
	bundle := c.must(t, "exec", "app/site", "--", "esbuild", "--bundle", "--platform=node", "/srv/client.js")

	if err := os.WriteFile(script, []byte(bundle), 0o600); err != nil {
		t.Fatal(err)
	}

	node := exec.CommandContext(t.Context(), "node", script)
	node.Stderr = os.Stderr
	stdin, inErr := node.StdinPipe()
	stdout, outErr := node.StdoutPipe()

	if err := errors.Join(inErr, outErr, node.Start()); err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { _ = node.Wait() }) // the end of the test kills it

	results := bufio.NewReader(stdout)

	return func(url string) (string, error) {
		if _, err := fmt.Fprintln(stdin, url); err != nil {
			return "", err
		}

		line, err := results.ReadString('\n')

		result, isOK := strings.CutPrefix(strings.TrimSpace(line), "ok ")
		if !isOK {
			return "", errors.Join(err, errors.New(result))
		}

		return result, nil
	}
}

// startRelays returns eight URLs on localhost. Each leads to an edge from another source address, because edges pin a
// client to a revision by its address, and Chromium cannot choose one.
func (c *cluster) startRelays(t *testing.T) (urls []string) {
	nodes := c.nodes(t)

	for i := range 8 {
		edge := netip.MustParseAddr(nodes[i%len(nodes)].Status.Address)
		source := edge.As4()
		source[3] = byte(231 + i) // above the addresses of nodes

		// The address ends with the link to the cluster.
		link := fmt.Sprintf("clusterd%d", source[2])
		installed.Run(t, "", "ip", "address", "add", netip.AddrFrom4(source).String(), "dev", link)

		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}

		t.Cleanup(func() { listener.Close() })

		go relayFrom(listener, source[:], netip.AddrPortFrom(edge, 80))

		urls = append(urls, "http://"+strings.Replace(listener.Addr().String(), "127.0.0.1", "localhost", 1))
	}

	return urls
}

// relayFrom connects the clients of a listener to a target, from a source address, until the listener is closed.
func relayFrom(listener net.Listener, source net.IP, target netip.AddrPort) {
	for {
		in, err := listener.Accept()
		if err != nil {
			return
		}

		go func() {
			defer in.Close()

			out, err := net.DialTCP("tcp", &net.TCPAddr{IP: source}, net.TCPAddrFromAddrPort(target))
			if err != nil {
				return
			}

			go func() {
				_, _ = io.Copy(out, in)
				out.Close()
			}()

			_, _ = io.Copy(in, out)
		}()
	}
}
