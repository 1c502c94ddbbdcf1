package api

import (
	"errors"
	"reflect"
	"regexp"
	"strings"
	"testing"
)

// secretFieldRE matches the name of a field that refers to a secret, or the first sentence of its documentation.
var secretFieldRE = regexp.MustCompile(`^[^.]*\b[Ss]ecrets?\b`)

// fillEachText calls check once for each text below v, while that one has the value and v leads to it.
func fillEachText(v reflect.Value, at string, isSecret bool, value string, check func(string, bool)) {
	defer v.SetZero()

	switch v.Kind() {
	case reflect.String:
		v.SetString(value)
		check(at, isSecret)
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillEachText(v.Elem(), at, isSecret, value, check)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fillEachText(v.Index(0), index(at, 0), isSecret, value, check)
	case reflect.Map:
		entry := reflect.New(v.Type().Elem()).Elem()
		v.Set(reflect.MakeMap(v.Type()))
		fillEachText(entry, join(at, "a"), isSecret, value, func(at string, isSecret bool) {
			v.SetMapIndex(reflect.ValueOf("a").Convert(v.Type().Key()), entry)
			check(at, isSecret)
		})
	case reflect.Struct:
		for f, field := range v.Fields() {
			name := getJSONName(f)
			if !f.IsExported() || name == "-" {
				continue
			}

			// Some checks depend on one other field, such as that of from.secret on from.repository.
			if other := v.FieldByName("Repository"); other.IsValid() {
				other.SetString("/backups")
			}

			isPart := isSecret && (name == "name" || name == "namespace")
			refers := isPart || strings.Contains(name, "secret") || secretFieldRE.MatchString(f.Tag.Get("doc"))
			fillEachText(field, join(at, name), refers, value, check)
		}
	}
}

// TestNoErrorQuotesASecret puts a password into each text of each kind that has to do with a secret, by its name or its
// documentation.
func TestNoErrorQuotesASecret(t *testing.T) {
	const mark = "Example0Password"

	// These texts have the values themselves, or the cluster sets them.
	takesValue := regexp.MustCompile(`^(Secret|Token) |\.env\.|public_client_secret$`)
	count := 0

	for _, kind := range Kinds {
		for _, value := range []string{"postgres://shop:" + mark + "@db/shop", mark + "!", "a/b/" + mark + "@c"} {
			o := kind.New()
			check := func(at string, isSecret bool) {
				if !isSecret || kind.Info().Derived {
					return
				}

				count++

				errs, _ := errors.AsType[Errors](kind.Check(o))
				if strings.Contains(errs.Error(), mark) {
					t.Errorf("%s %s: got %v, want an error without the value", kind.Info().Name, at, errs)
				}

				hasAdvice := strings.Contains(errs.Error(), "into a clusterd_secret")
				if !hasAdvice && !takesValue.MatchString(kind.Info().Name+" "+at) {
					t.Errorf("%s %s: got %v, want the error of newReferenceError", kind.Info().Name, at, errs)
				}
			}

			fillEachText(reflect.ValueOf(o.GetSpec()).Elem(), "spec", false, value, check)
		}
	}

	if count < 100 {
		t.Errorf("got %d checks, want at least 100: the search for the fields is broken", count)
	}
}

func TestPasswordThatLooksLikeAReferenceIsNotQuoted(t *testing.T) {
	var template PodTemplate
	template.Secrets = map[string]string{"PASSWORD": "purple/giraffe"}

	missing := ResolveContents(template, func([]ContentUse) []ContentCandidate { return nil }).Missing

	want := "the secret in secrets.PASSWORD does not exist; create it, or correct the reference"
	if missing.Message != want || missing.Reason != ReasonMissingSecret {
		t.Errorf("got %+v, want %s", missing, want)
	}

	missing = ResolveContents(template, func([]ContentUse) []ContentCandidate {
		return []ContentCandidate{{Hash: "1", Declared: true}}
	}).Missing

	if !strings.Contains(missing.Message, "has no such key") || strings.Contains(missing.Message, "giraffe") {
		t.Errorf("with a secret of that name: got %+v, want no key", missing)
	}
}

func TestSecretsOfOtherNamespacesAreObjects(t *testing.T) {
	const bucket = "s3:https://s3.test/b"

	validateACME := func(a ACME) error {
		a.Email = "ops@a.test"
		return a.validate()
	}

	for field, place := range map[string]struct {
		validate      func(SecretRef) error
		isClusterWide bool
	}{
		"backup.secret":         {func(s SecretRef) error { return (&Backup{To: bucket, Secret: s}).validate() }, false},
		"from.secret":           {func(s SecretRef) error { return (&VolumeFrom{Repository: bucket, Secret: s}).Validate() }, false},
		"url.secret":            {func(s SecretRef) error { return NotificationSpec{URL: SecretURL{s}}.Validate() }, true},
		"acme.external_account": {func(s SecretRef) error { return validateACME(ACME{ExternalAccount: s}) }, true},
		"acme.dns.secret": {func(s SecretRef) error {
			return validateACME(ACME{DNS: map[string]ACMEZone{"a.test": {Provider: DNSProviderRoute53, Secret: s}}})
		}, true},
	} {
		for secret, isValid := range map[SecretRef]bool{
			{Namespace: "platform", Name: "keys"}:   true,
			{Name: "keys"}:                          !place.isClusterWide,
			{Namespace: "platform"}:                 false,
			{Name: "platform/a"}:                    false,
			{Namespace: "platform", Name: "keys/a"}: false,
			{Namespace: "platform/a", Name: "keys"}: false,
		} {
			err := place.validate(secret)
			if (err == nil) != isValid {
				t.Errorf("%s = %#v: got %v, want valid = %t", field, secret, err, isValid)
			}
		}
	}
}
