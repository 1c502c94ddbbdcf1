package nodes

import (
	"context"
	"net/http"
	"time"
)

// renewalRequestTimeout is how long an agent may take to confirm that it will renew its certificate.
const renewalRequestTimeout = 2 * time.Second

// RequestRenewal asks the connected agent of a node to replace its key.
func (m *Manager) RequestRenewal(ctx context.Context, node string) error {
	ctx, cancel := context.WithTimeout(ctx, renewalRequestTimeout)
	defer cancel()

	resp, err := m.CallAgent(ctx, node, http.MethodPost, "/v1/renewal", nil)
	if err != nil {
		return err
	}

	return resp.Body.Close()
}
