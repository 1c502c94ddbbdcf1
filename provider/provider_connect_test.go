package provider_test

import (
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestPlanWarnsOfPassiveCluster(t *testing.T) {
	for _, isPassive := range []bool{true, false} {
		server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			fmt.Fprintf(w, `{"cluster":{"passive":%t}}`, isPassive)
		}))
		t.Cleanup(server.Close)

		ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
		_, diags := newPlugin(t, attrs{
			"address":        newString(server.URL),
			"token":          newString("t"),
			"ca_certificate": newString(string(ca)),
		})

		if warns := len(diags) == 1 && diags[0].Summary == "The cluster is passive"; warns != isPassive {
			t.Errorf("got %v, want the warning: %t", diags, isPassive)
		}
	}
}
