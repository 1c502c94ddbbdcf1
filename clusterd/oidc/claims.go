package oidc

import (
	"bytes"
	"encoding/json"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Limits of the names of claims. Without them, a small token with nested objects could have huge names.
const (
	maxDepth      = 4
	maxNameLength = 256
)

// claimsDecoder is for libraries that decode JSON.
type claimsDecoder api.LoginClaims

func (d *claimsDecoder) UnmarshalJSON(raw []byte) error {
	claims, err := parseClaims(raw)
	*d = claimsDecoder(claims)

	return err
}

// parseClaims returns the claims of a JSON object. Those of nested objects get names with dots.
func parseClaims(raw []byte) (api.LoginClaims, error) {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber() // long IDs keep their digits

	var object map[string]any
	if err := decoder.Decode(&object); err != nil {
		return nil, err
	}

	claims := api.LoginClaims{}
	for name, value := range object {
		addClaim(claims, name, value, 0)
	}

	return claims, nil
}

func addClaim(claims api.LoginClaims, name string, value any, depth int) {
	if depth > maxDepth || len(name) > maxNameLength {
		return
	}

	switch value := value.(type) {
	case nil:
	case map[string]any:
		for key, nested := range value {
			addClaim(claims, name+"."+key, nested, depth+1)
		}
	case []any:
		for _, element := range value {
			addClaim(claims, name, element, depth+1)
		}
	default:
		claims[name] = append(claims[name], fmt.Sprint(value))
	}
}
