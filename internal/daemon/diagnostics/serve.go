package diagnostics

import (
	"bytes"
	"cmp"
	"net/http"
	"runtime/pprof"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
)

// ServeLog responds with the log at path, which is empty if the daemon keeps none.
func ServeLog(w http.ResponseWriter, r *http.Request, path string) error {
	options, err := logstream.ParseOptions(r.URL.Query())
	if err != nil {
		return err
	}

	if path == "" {
		return api.Errorf(api.NotFound, "this process keeps no log: read its standard error")
	}

	out := logstream.NewWriter(w, options.Timestamps)
	if err := out.Copy(r.Context(), path, options.Query); err != nil {
		panic(http.ErrAbortHandler) // otherwise the part would look like the whole log
	}

	return nil
}

// MaxProfileDuration is the longest time for which a profile of the CPU can be recorded.
const MaxProfileDuration = time.Minute

// ServeProfile responds with a profile of this process in the format of pprof. The parameter type selects it.
func ServeProfile(w http.ResponseWriter, r *http.Request) error {
	switch name := r.URL.Query().Get("type"); name {
	case "cpu":
		return serveCPUProfile(w, r)
	case "heap", "goroutine":
		w.Header().Set("Content-Type", "application/octet-stream")
		_ = pprof.Lookup(name).WriteTo(w, 0) // fails if the client has disconnected

		return nil
	default:
		return api.Errorf(api.BadRequest, "type must be cpu, heap or goroutine, got %.40q", name)
	}
}

func serveCPUProfile(w http.ResponseWriter, r *http.Request) error {
	text := cmp.Or(r.URL.Query().Get("duration"), "5s")

	duration, err := time.ParseDuration(text)
	if err != nil || duration <= 0 || duration > MaxProfileDuration {
		return api.Errorf(api.BadRequest, "duration must be positive and at most %s, got %.40q",
			MaxProfileDuration, text)
	}

	// A client that does not read must not keep the profiler running.
	var profile bytes.Buffer
	if err := pprof.StartCPUProfile(&profile); err != nil {
		return api.Errorf(api.Conflict, "another profile of the CPU is being recorded: try again later")
	}

	w.Header().Set("Content-Type", "application/octet-stream")
	_ = http.NewResponseController(w).Flush() // the client sees that it is connected

	_ = wait.Sleep(r.Context(), duration) // ends early if the client has disconnected
	pprof.StopCPUProfile()

	_, _ = profile.WriteTo(w)

	return nil
}
