package api

// KeyIDs identifies the shared keys that a member of the cluster has, by the first bytes of
// their hashes. They reveal nothing about the keys.
type KeyIDs struct {
	Authorities string `json:"authorities,omitempty" doc:"IDs of the certificate authorities that the member trusts, separated by commas. The first one signed its certificate."`
	Gossip      string `json:"gossip,omitempty" doc:"IDs of its gossip keys, separated by commas. The last one encrypts, all of them decrypt."`
}

// Keys that can be rotated with POST /v1/keys/{what}.
const (
	KeysGossip      = "gossip"
	KeysAuthorities = "authorities"
	KeysSecrets     = "secrets"
	KeysIdentity    = "identity"
)

// Keys is the response to GET /v1/keys and to a rotation.
type Keys struct {
	KeyIDs
	Secrets     []string `json:"secrets" doc:"IDs of the keys that decrypt secrets. The last one encrypts. Backups may need the others."`
	Next        string   `json:"next,omitempty" doc:"Next step of a rotation that is in progress."`
	WaitingFor  []string `json:"waiting_for,omitempty" doc:"Members for which the rotation waits, and why."`
	Reencrypted int      `json:"reencrypted,omitempty" doc:"Number of secret versions that this request re-encrypted."`
	Removed     []string `json:"removed,omitempty" doc:"IDs of the encryption keys that this request removed."`

	Identity []IdentityKey `json:"identity,omitempty" doc:"Published keys for the identity tokens of pods, oldest first."`
}
