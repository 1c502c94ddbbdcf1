package inspect

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestStatusAsksToUpgradeAnOlderServer(t *testing.T) {
	c := client.InProcess(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/me" {
			fmt.Fprint(w, `{}`)
			return
		}

		w.WriteHeader(http.StatusNotFound)
		_ = json.NewEncoder(w).Encode(api.Errorf(api.NotFound, "there is no kind %q", "status"))
	}))

	_, err := readStatus(t.Context(), c, "")
	if err == nil || !strings.Contains(cli.Message(err), "upgrade the servers") {
		t.Fatalf("got %v, want the advice to upgrade the servers", err)
	}

	if got := cli.ChooseExitCode(err); got != cli.ExitNoAnswer {
		t.Errorf("got the exit code %d, want %d: 1 would report a problem of the cluster", got, cli.ExitNoAnswer)
	}
}
