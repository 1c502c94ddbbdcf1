package state

import (
	"bytes"
	"encoding/json"
	"encoding/json/jsontext"
	"hash/maphash"
	"maps"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// Root is the prefix of all keys, so that the cache needs only one watch.
const Root = "/c/"

// Keys that hold no objects.
const (
	// AllocPrefix starts the keys that reserve unique values, such as virtual IPs, node ports and subnets.
	AllocPrefix = Root + ".alloc/"
	// GuardPrefix starts the keys that transactions write only to conflict with each other, which serializes them.
	GuardPrefix = Root + ".guard/"
	// FenceKey is written by each new leader. Its revision is the fencing token of that leader's writes.
	FenceKey = Root + ".fence"
	// FieldsPrefix starts the key with the fields that a server knows, which it stores at its start.
	FieldsPrefix = Root + ".fields/"
	// internalPrefix is the prefix of all keys that hold no objects.
	internalPrefix = Root + "."
)

// Kind is a kind of objects. Routes, access and storage are derived from it.
type Kind struct {
	api.AnyKind
	Info api.Info
}

// Kinds are all kinds by plural, such as "pods".
var Kinds = func() map[string]*Kind {
	m := map[string]*Kind{}
	for _, k := range api.Kinds {
		m[k.Info().Plural] = &Kind{AnyKind: k, Info: k.Info()}
	}

	return m
}()

// The kinds, named as in package api.
var (
	Namespaces     = Kinds[api.Namespaces.Plural]
	Apps           = Kinds[api.Apps.Plural]
	Jobs           = Kinds[api.Jobs.Plural]
	Pods           = Kinds[api.Pods.Plural]
	Volumes        = Kinds[api.Volumes.Plural]
	Services       = Kinds[api.Services.Plural]
	Routes         = Kinds[api.Routes.Plural]
	Domains        = Kinds[api.Domains.Plural]
	Configs        = Kinds[api.Configs.Plural]
	Secrets        = Kinds[api.Secrets.Plural]
	Contents       = Kinds[api.Contents.Plural]
	EndpointSlices = Kinds[api.EndpointSlices.Plural]
	AccessGroups   = Kinds[api.AccessGroups.Plural]
	Networks       = Kinds[api.Networks.Plural]
	Nodes          = Kinds[api.Nodes.Plural]
	NodePools      = Kinds[api.NodePools.Plural]
	Servers        = Kinds[api.Servers.Plural]
	Images         = Kinds[api.Images.Plural]
	EventRings     = Kinds[api.EventRings.Plural]
	Roles          = Kinds[api.Roles.Plural]
	Tokens         = Kinds[api.Tokens.Plural]
	Logins         = Kinds[api.Logins.Plural]
)

// FindKind returns the kind with a name such as "Pod".
func FindKind(name string) (*Kind, error) {
	if k := kindsByName[name]; k != nil {
		return k, nil
	}

	known := slices.Sorted(maps.Keys(kindsByName))

	return nil, api.Errorf(api.BadRequest, "there is no kind %q%s", name, strictjson.DidYouMean(name, known))
}

var kindsByName = func() map[string]*Kind {
	m := map[string]*Kind{}
	for _, k := range Kinds {
		m[k.Info.Name] = k
	}

	return m
}()

// EventsKey returns the key of the events of an object.
func EventsKey(subject api.Ref) string {
	ring := api.EventsOf(subject)
	return EventRings.Key(ring.Namespace, ring.Name)
}

// Namespaced reports whether the objects of the kind are in namespaces.
func (k *Kind) Namespaced() bool { return k.Info.Scope == api.Namespaced }

// Ref returns a reference to an object of the kind.
func (k *Kind) Ref(namespace, name string) api.Ref {
	return api.Ref{Kind: k.Info.Name, Namespace: namespace, Name: name}
}

// Prefix returns the prefix of the keys of all objects in a namespace, or in all of them if
// namespace is "".
func (k *Kind) Prefix(namespace string) string {
	p := Root + k.Info.Plural + "/"
	if namespace != "" {
		p += namespace + "/"
	}

	return p
}

// Key returns the key of an object in the store.
func (k *Kind) Key(namespace, name string) string { return k.Prefix(namespace) + name }

// KindOf returns the kind that stores the objects of a kind of package api.
func KindOf(k api.AnyKind) *Kind { return Kinds[k.Info().Plural] }

// Section marshals a field of a typed object, such as Effective.
func Section(typed api.Any, field string) json.RawMessage {
	return Marshal(reflect.ValueOf(typed).Elem().FieldByName(field).Interface())
}

// Marshal is wire.Marshal for values that cannot fail.
func Marshal(v any) json.RawMessage {
	b, err := wire.Marshal(v)
	if err != nil {
		panic(err) // every api type marshals
	}

	return b
}

// SameJSON reports whether two values are equal except for white space and the order of
// keys.
func SameJSON(a, b json.RawMessage) bool {
	if bytes.Equal(a, b) {
		return true
	}

	// Most values differ, which a hash shows cheaply. Decoding them would be the slowest part of a write, and all other
	// writes wait meanwhile.
	sumA, errA := sumTokens(a)
	sumB, errB := sumTokens(b)

	// Equal sums prove nothing: [1,2] and [2,1] have the same. Decoding decides then, and also if a sum is missing.
	if errA == nil && errB == nil && sumA != sumB {
		return false
	}

	x, isValid := decodeExactly(a)
	if !isValid {
		return false
	}

	y, isValid := decodeExactly(b)

	return isValid && reflect.DeepEqual(x, y)
}

var tokenSeed = maphash.MakeSeed()

// sumTokens returns a hash of the tokens of a JSON value that does not depend on their order.
func sumTokens(raw json.RawMessage) (sum uint64, err error) {
	decoder := jsontext.NewDecoder(bytes.NewBuffer(raw))

	for {
		token, err := decoder.ReadToken()
		if err != nil {
			return 0, err
		}

		sum += maphash.String(tokenSeed, token.String())
		if decoder.StackDepth() == 0 {
			return sum, nil
		}
	}
}

// decodeExactly decodes any JSON value without rounding its numbers.
func decodeExactly(raw json.RawMessage) (value any, isValid bool) {
	decoder := json.NewDecoder(bytes.NewReader(raw))
	decoder.UseNumber()
	err := decoder.Decode(&value)

	return value, err == nil
}
