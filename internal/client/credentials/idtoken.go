package credentials

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// IDTokenSource returns the current ID token of the process. Its errors are *api.Error.
// The code api.Unready means that a retry may help, and api.Unauthenticated that it will not.
type IDTokenSource func(context.Context) (string, error)

// ErrNoIDToken means that the environment has no ID token.
var ErrNoIDToken = errors.New("this process has no ID token: " +
	"on GitHub, give the job the permission id-token: write; " +
	"on GitLab, add CLUSTERD_LOGIN_TOKEN to its id_tokens; " +
	"on HCP Terraform, set TFC_WORKLOAD_IDENTITY_AUDIENCE; " +
	"elsewhere, set CLUSTERD_LOGIN_TOKEN or CLUSTERD_LOGIN_TOKEN_FILE; as a person, run clusterd login")

// FindIDToken returns the source of ID tokens that the environment has, or nil.
func FindIDToken() IDTokenSource {
	fixed := func(token string) IDTokenSource {
		return func(context.Context) (string, error) { return decodeIDToken(token) }
	}

	if token := os.Getenv("CLUSTERD_LOGIN_TOKEN"); token != "" {
		return fixed(token)
	}

	if path := os.Getenv("CLUSTERD_LOGIN_TOKEN_FILE"); path != "" {
		return func(context.Context) (string, error) { return readIDToken(path) }
	}

	if token := os.Getenv("TFC_WORKLOAD_IDENTITY_TOKEN"); token != "" {
		return fixed(token)
	}

	if os.Getenv("ACTIONS_ID_TOKEN_REQUEST_URL") != "" {
		return requestGitHubToken
	}

	return nil
}

func readIDToken(path string) (string, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return "", api.Errorf(api.Unauthenticated, "CLUSTERD_LOGIN_TOKEN_FILE: %s", err)
	}

	return decodeIDToken(string(text))
}

func decodeIDToken(text string) (string, error) {
	token, err := textfile.DecodeValue(text)
	if err != nil {
		return "", api.Errorf(api.Unauthenticated, "invalid ID token: %s", err)
	}

	return token, nil
}

const (
	gitHubTimeout     = 30 * time.Second
	maxGitHubResponse = 64 << 10
)

// requestGitHubToken asks GitHub Actions for an ID token. The cluster has no say in the audience: otherwise it could
// get a token that a cloud account or another cluster accepts.
func requestGitHubToken(ctx context.Context) (string, error) {
	fail := func(code api.Code, err error) (string, error) {
		return "", api.Errorf(code, "request an ID token from GitHub: %s", err)
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, os.Getenv("ACTIONS_ID_TOKEN_REQUEST_URL"), nil)
	if err != nil {
		return fail(api.Unauthenticated, err)
	}

	query := req.URL.Query()
	query.Set("audience", cmp.Or(os.Getenv("CLUSTERD_LOGIN_AUDIENCE"), "clusterd"))

	req.URL.RawQuery = query.Encode()
	req.Header.Set("Authorization", "Bearer "+os.Getenv("ACTIONS_ID_TOKEN_REQUEST_TOKEN"))
	req.Close = true

	resp, err := (&http.Client{Timeout: gitHubTimeout}).Do(req)
	if err != nil {
		return fail(api.Unready, err)
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		code := api.Unauthenticated
		if resp.StatusCode >= http.StatusInternalServerError || resp.StatusCode == http.StatusTooManyRequests {
			code = api.Unready
		}

		return fail(code, fmt.Errorf("the response has the status %d", resp.StatusCode))
	}

	var body struct {
		Value string `json:"value"`
	}

	if err := json.NewDecoder(io.LimitReader(resp.Body, maxGitHubResponse)).Decode(&body); err != nil {
		return fail(api.Unready, err)
	}

	return body.Value, nil
}
