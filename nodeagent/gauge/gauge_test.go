package gauge

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const okHeader = "HTTP/1.1 200 OK\r\n\r\n"

var (
	mail = api.Gauge{Name: "q", Labels: map[string]string{"k": "mail"}}
	now  = time.Unix(1000, 0)
)

// texts has metrics, and the value of mail in brackets or a part of the error.
var texts = map[string]struct{ text, want string }{
	"sum":           {"# TYPE q gauge\nq{k=\"mail\",db=\"0\"} 2\nq{k=\"mail\"} 1e3\nq{k=\"pdf\"} NaN\nq 7\n", "[1002]"},
	"empty queue":   {`q{k="mail"} 0`, "[0]"},
	"other metrics": {"# TYPE q_total counter\nq_total{k=\"mail\"} 9\n<broken\n q{k=\"mail\",} 0.5\r\n", "[0.5]"},
	"fresh":         {`q{k="mail"} 3 990000`, "[3]"},
	"stale":         {`q{k="mail"} 3 600000`, "stale"},
	"missing":       {"# TYPE q gauge\nqq 1\n", "have no q"},
	"other labels":  {`q{k="pdf"} 1`, "other labels"},
	"negative part": {"q{k=\"mail\",a=\"b\"} 5\nq{k=\"mail\"} -1", "negative"},
	"not a number":  {`q{k="mail"} NaN`, "is NaN"},
	"infinite":      {`q{k="mail"} +Inf`, "is +Inf"},
	"overflow":      {strings.Repeat("q{k=\"mail\"} 1e308\n", 2), "is +Inf"},
	"counter":       {"# TYPE q counter\nq{k=\"mail\"} 1", "must be a gauge"},
	"malformed":     {`q{k="mail} 1`, "text format"},
	"second name":   {`q{"r",k="mail"} 1`, "text format"},
	"many labels":   {"q{" + strings.Repeat(`a="",`, 900) + "} 1", "too many labels"},
}

func checkResult(t *testing.T, value float64, err error, want string) {
	t.Helper()

	got := fmt.Sprintf("[%v]", value)
	if err != nil {
		got = err.Error()
	}

	if !strings.Contains(got, want) {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestSumSeries(t *testing.T) {
	for name, test := range texts {
		t.Run(name, func(t *testing.T) {
			value, err := sumSeries(strings.NewReader(test.text), mail, now)
			checkResult(t, value, err, test.want)
		})
	}
}

func TestHostHasNoDefaultPort(t *testing.T) {
	for address, want := range map[string]string{
		"10.0.0.1:80":   "10.0.0.1",
		"[fd00::1]:80":  "[fd00::1]",
		"10.0.0.1:8080": "10.0.0.1:8080",
	} {
		var sent strings.Builder

		_, _, _ = scrape(&sent, &io.LimitedReader{}, &url.URL{Host: address}, mail) // it gets no response

		if !strings.Contains(sent.String(), "Host: "+want+"\r\n") {
			t.Errorf("got the request %q, want the host %s", sent.String(), want)
		}
	}
}

func FuzzSumSeries(f *testing.F) {
	for _, test := range texts {
		f.Add(test.text)
	}

	f.Fuzz(func(t *testing.T, text string) {
		value, err := sumSeries(strings.NewReader(text), mail, now)
		if value < 0 || math.IsNaN(value) || math.IsInf(value, 0) || len(fmt.Sprint(err)) > 300 {
			t.Errorf("got %v (%v), want a usable value or a short error", value, err)
		}
	})
}

// newPod returns a pod that sends a response, and then repeats a text without end, unless that is "".
func newPod(response, repeated string, pause time.Duration) Target {
	serve := func(conn net.Conn) {
		defer conn.Close()

		_, err := http.ReadRequest(bufio.NewReader(conn))
		for text := response; err == nil && text != ""; text = repeated {
			_, err = io.WriteString(conn, text)

			time.Sleep(pause)
		}
	}

	return Target{Path: "/metrics", Dial: func(context.Context) (io.ReadWriteCloser, string, error) {
		node, pod := net.Pipe()
		go serve(pod)

		return node, "10.0.0.1:9100", nil
	}}
}

func TestHostileResponsesHaveNoValue(t *testing.T) {
	const series = "q{k=\"mail\"} 4\n"

	padding := strings.Repeat("#", 4000)

	for name, test := range map[string]struct {
		pod  Target
		want string
	}{
		"harmless":       {newPod(okHeader+series, "", 0), "[4]"},
		"redirect":       {newPod("HTTP/1.1 302 Found\r\nLocation: /a\r\n\r\n"+series, "", 0), "status 302"},
		"not HTTP":       {newPod("-ERR unknown command\r\n", "", 0), "no HTTP response"},
		"cut":            {newPod("HTTP/1.1 200 OK\r\nContent-Length: 99\r\n\r\n"+series, "", 0), "incomplete"},
		"slow":           {newPod(okHeader+series, "\n", time.Second), "more than 3s"},
		"endless header": {newPod("HTTP/1.1 200 OK\r\n", "A: b\r\n", 0), "header 16 KiB"},
		"endless body":   {newPod(okHeader+series, padding+"\n", 0), "exceeds 8 MiB"},
		"endless line":   {newPod(okHeader+series, padding, 0), "exceeds 64 KiB"},
		"endless series": {newPod(okHeader, series, 0), "5000 series"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				value, err := NewScraper().Read(t.Context(), test.pod, mail)
				checkResult(t, value, err, test.want)
				time.Sleep(time.Minute) // until the pod has ended
			})
		})
	}
}

func TestHungPodsBlockNoOtherNamespace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var wg sync.WaitGroup
		var dialed atomic.Int64

		hung := Target{Namespace: "hung", Dial: func(context.Context) (io.ReadWriteCloser, string, error) {
			dialed.Add(1)

			conn, _ := net.Pipe()

			return conn, "10.0.0.2:9100", nil
		}}

		s := NewScraper()
		for range 100 {
			wg.Go(func() { _, _ = s.Read(t.Context(), hung, mail) })
		}

		synctest.Wait()

		start := time.Now()
		value, err := s.Read(t.Context(), newPod(okHeader+`q{k="mail"} 4`, "", 0), mail)
		checkResult(t, value, err, "[4]")

		if dialed.Load() != 8 || time.Since(start) > 0 {
			t.Errorf("got %d hung connections and a wait of %s, want 8 and none", dialed.Load(), time.Since(start))
		}

		wg.Wait()
	})
}
