package server

import (
	"bufio"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
)

func TestAuditLogThatHangsHoldsNoResponseBack(t *testing.T) {
	t.Parallel()

	// A pipe without a reader blocks like a disk that hangs.
	path := filepath.Join(t.TempDir(), "audit.log")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}

	a := openAudit(path, "s1", hclog.NewNullLogger())
	defer a.Close()

	a.Record(apiserver.AuditEntry{Who: "somebody"})

	pipe, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer pipe.Close()

	if _, err := bufio.NewReader(pipe).ReadString('\n'); err != nil {
		t.Errorf("the entry was not written later: %v", err)
	}
}
