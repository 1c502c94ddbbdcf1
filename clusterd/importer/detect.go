package importer

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
)

var (
	wordBoundary = regexp.MustCompile(`([a-z0-9])([A-Z])`)
	// secretName matches names that suggest a secret. Like the other patterns of names, it expects snake case.
	secretName = regexp.MustCompile(`passw(or)?d|passphrase|passcode|pswd|mnemonic|secret|token|credential|` +
		`(db|admin|root|user|smtp)_pass_|(api|master|encryption|signing)_key_|auth_?(code|users)$|` +
		`(api|access|private|license|master|app|auth)key|(^|_)(creds?|salt|pepper|pw|psk|pin)(_|$)|^encrypt$|` +
		`(pass|pwd|_keys?|^key|auth|cookie|authorization|webhook(_url)?)(_?\d*|_base|_data|_hash)$`)
	// settingName matches names of settings about a secret, such as PASSWORD_FILE.
	settingName = regexp.MustCompile(`(_(file|path|dir|name|user|username|host|port|url|uri|endpoint|length|size|ttl|` +
		`exp|expiry|expiration|lifetime|timeout|interval|enabled?|required|type|method|mode|algorithm|header|scheme|` +
		`limit|seconds|minutes|hours|days|expires_in|max_age|validity|region|language|hostname|` +
		`version|tag|image|policy|provider|issuer|audience|encryption)|public_key|label_key|proxy_pass|fastcgi_pass|` +
		`uwsgi_pass|bypass|^pwd)$`)
	// quantityName and quantityValue match a setting together, such as RATE_LIMIT_PER_TOKEN=100/min.
	quantityName = regexp.MustCompile(`(^|_)(limits?|rate|ratelimit|ttl|max|min|maximum|minimum|age|time|timeout|` +
		`interval|lifetime|expir[a-z]*|valid[a-z]*|duration|length|size|count|cost|rotation|` +
		`ms|millis|milliseconds|secs|period|lifespan|window|rounds|attempts|threshold)(_|$)`)
	passwordName  = regexp.MustCompile(`(pass|password|passwd|pwd|pin|secret)$`) // which can be a number
	quantityValue = regexp.MustCompile(`^(\d{1,8}(\.\d+)?|(\d{1,8} ?(ms|s|m|h|d|w|y|min|minutes?|hours?|days?))+)` +
		`(/\d*(s|sec|second|m|min|minute|h|hour|d|day))?$`)
	switchValue = regexp.MustCompile(`(?i)^(|true|false|yes|no|on|off|none|null|0|1|/run/secrets/[\w.-]+)$`)
)

// IsSecretName reports whether the name of a variable, an option or a header suggests a secret value.
func IsSecretName(name string) bool {
	name = splitName(name)

	// Other names that end in _url are settings, but the URL of a webhook contains its token.
	isSetting := settingName.MatchString(name) && !strings.Contains(name, "webhook_url")

	return secretName.MatchString(name) && !isSetting
}

var (
	keyName = regexp.MustCompile(`(^|_)keys?$`)
	// secretKeyName matches the words after which "key" means a secret, and not that of a map or a table.
	secretKeyName = regexp.MustCompile(`(^|_)(api|access|private|license|master|app|auth|account|client|consumer|` +
		`encrypt|encryption|signing|shared|session|jwt|hmac)_keys?$`)
)

// isVagueName reports whether a name suggests a secret only by the word "key", as in sortKey and $$hashKey. An
// environment variable such as SENDGRID_KEY is not vague.
func isVagueName(name string) bool {
	if name == strings.ToUpper(name) {
		return false
	}

	name = splitName(name)
	rest := keyName.ReplaceAllString(name, "")

	return rest != name && !secretKeyName.MatchString(name) && !secretName.MatchString(rest)
}

// IsSecretValue reports whether a value is secret because of its name. Switches such as AUTH=off and quantities such as
// MAX_TOKENS=100 are not. A number under the name of a password or PIN never counts as a quantity.
func IsSecretValue(name, value string) bool {
	words := splitName(name)
	isQuantity := quantityValue.MatchString(value) && quantityName.MatchString(words) &&
		!passwordName.MatchString(words)

	return IsSecretName(name) && !switchValue.MatchString(value) && !isQuantity
}

// splitName returns the words of a name in lower case, with underscores between them.
func splitName(name string) string {
	return toVariableName(wordBoundary.ReplaceAllString(name, "${1}_$2"))
}

// ContainsSecret reports whether a part of a text looks like a secret.
func ContainsSecret(text string) bool { return len(findSecrets(text)) > 0 }

// span is the part of a text that is a secret.
type span struct {
	start, end int
	name       string // the kind of secret, such as password
	isGuess    bool   // it has only the shape of a key, or only a name such as sortKey
}

// value matches a value, with or without quotes, in one of three groups.
const value = `(?:"((?:[^"\\\n]|\\.)*)"|'([^'\n]*)'|([^\s"']+))`

// argument is like value, for a word that the next command of a script can follow.
const argument = `(?:"([^"\n]*)"|'([^'\n]*)'|([^\s"';]+))`

// namedValues match a name in their first group, and its value in a later one.
var namedValues = []*regexp.Regexp{
	regexp.MustCompile(`([A-Za-z][\w.-]*)["']?[ \t]*(?:=>|=|:)[ \t]*(?:(?i:bearer|basic|token) +)?` + value),
	regexp.MustCompile(`(?:^|\s)--?([A-Za-z][\w.-]*)[ \t]+` + value),
	regexp.MustCompile(`(?im)(?:^[ \t]*|\s)(requirepass|masterauth)[ \t]+` + value),
	regexp.MustCompile(`(?im)^[ \t]*([\w.-]*(?:password|secret|token))[ \t]+` + value + `;?[ \t]*$`),
	regexp.MustCompile(`<([\w.-]+)>([^<]+)</`),
	// An attribute of XML, an item of a list in YAML, a constant of PHP, and JSON in a string.
	regexp.MustCompile(`\b(?:name|key)="([\w.-]+)"\s+value=` + value),
	regexp.MustCompile(`\bname: +["']?([\w.-]+)["']?\s+value: +` + value),
	regexp.MustCompile(`\bdefine\(\s*["'](\w+)["']\s*,\s*(?:"([^"\n]*)"|'([^'\n]*)')`),
	regexp.MustCompile(`\\"([\w.-]+)\\"\s*:\s*\\"([^"\\]*)`),
	// Values of YAML with several words, and on a line of their own.
	regexp.MustCompile(`(?im)^[ \t]*([\w.-]*(?:password|passphrase)): +(\w[^\s]*(?: +[^\s#]+)+)`),
	regexp.MustCompile(`([\w.-]+): +[|>][+-]?\n[ \t]+(\S+)[ \t]*(?:\n|$)`),
}

// secretPatterns match a secret in the first group that matches.
var secretPatterns = []struct {
	name    string
	pattern *regexp.Regexp
}{
	{"private_key", regexp.MustCompile(`(?s)(-----BEGIN [A-Z ]*PRIVATE KEY.*?(?:-----END [A-Z ]*-----|$))`)},
	{"password", regexp.MustCompile(`://[^\s:/@]*:([^\s]+)@`)},
	{"password", regexp.MustCompile(`[\w-]:([^\s:]+)@(?:tcp|unix)\(`)},
	{"password", regexp.MustCompile(`(?:^|[\s="'])[\w.-]+:([^\s:/@]+)@[\w.-]+:\d{1,5}\b`)},
	{"password", regexp.MustCompile(`\bhtpasswd +-[a-mo-zA-Z]*b[a-mo-zA-Z]* +[^\s-]\S* +\S+ +` + argument)},
	{"password", regexp.MustCompile(`\bhtpasswd +-\w*(?:n\w*b|b\w*n)\w* +[^\s-]\S* +` + argument)},
	{"password", regexp.MustCompile(`=[^;\n]*;(?i:pwd|password)=([^;"'\n]+)`)},
	{"password", regexp.MustCompile(`jdbc:oracle:\w+:\w+/([^\s@]+)@`)},
	{"token", regexp.MustCompile(`://([\w-]{20,})@`)},
	{"token", regexp.MustCompile(`[?&]sig=([^\s&"']+)`)},
	{"token", regexp.MustCompile(`(?:hooks\.slack\.com/\w+|discord(?:app)?\.com/api/webhooks)/([\w/-]+)`)},
	{"token", regexp.MustCompile(`api\.telegram\.org/bot([\w:-]+)`)},
	{"password", regexp.MustCompile(`\bmc (?:alias set|config host add) +\w\S* +\S+ +\S+ +` + argument)},
	{"password", regexp.MustCompile(`\brabbitmqctl +(?:add_user|change_password) +\S+ +` + argument)},
	{"password", regexp.MustCompile(`:([^\s"']+)["']? *\| *chpasswd\b`)},
	{"password", regexp.MustCompile(`\b(?:mysql|mariadb)[\w-]*\s(?:[^\n]*?\s)?-p` + value)},
	{"password", regexp.MustCompile(`\b(?:redis|valkey|keydb)-cli\s(?:[^\n]*?\s)?-a\s+` + value)},
	{"password", regexp.MustCompile(`\b(?:mongo\w*|sshpass|login)\s(?:[^\n]*?\s)?-p\s*` + value)},
	//nolint:misspell // a program
	{"password", regexp.MustCompile(`\b(?:sqlcmd|mosquitto_\w+)\s(?:[^\n]*?\s)?-P\s*` + value)},
	{"password", regexp.MustCompile(`\bldap\w+\s(?:[^\n]*?\s)?-w\s*` + value)},
	{"password", regexp.MustCompile(`\bcurl\s(?:[^\n]*?\s)?(?:-[a-zA-Z]*u|--user)[\s=]*["']?[^\s:]*:([^\s"']+)`)},
	{"password", regexp.MustCompile(`(?i)\b(?:identified by|password)\s+'([^']+)'`)},
	{"password", regexp.MustCompile(`(\$(?:2[aby]|apr1|argon2\w*|[156])\$[\w$./+=,]{12,})`)},
	{"token", regexp.MustCompile(`\b(?:Bearer|Basic) +([\w.~+/=-]{12,})`)},
	{"token", regexp.MustCompile(`\b(eyJ[\w-]{8,}\.[\w-]+\.[\w-]*|AKIA[A-Z0-9]{16}|AIza[\w-]{30,})`)},
	{"token", regexp.MustCompile(`\b((?:gh[pousr]_|github_pat_|glpat-|xox[abps]-|sk[-_]|hv[sb]\.)[\w-]{16,})`)},
}

var (
	// longWord includes the prefix of an image digest, so that hexWord does not take the digest for a secret.
	longWord = regexp.MustCompile(`(sha256:)?[A-Za-z0-9+]{24,}={0,2}`)
	hexWord  = regexp.MustCompile(`^[0-9a-f]{32,}$`)
	// digitInWord matches what random texts have often, and words rarely.
	digitInWord = regexp.MustCompile(`[0-9][A-Za-z]`)
)

// isRandom reports whether a long word looks generated.
func isRandom(word string) bool {
	hasBothCases := word != strings.ToLower(word) && word != strings.ToUpper(word)
	isMixed := hasBothCases && len(digitInWord.FindAllString(word, 2)) == 2

	return isMixed || hexWord.MatchString(word)
}

// publicKey matches certificates and public keys, which look random and are no secrets.
var publicKey = regexp.MustCompile(`-----BEGIN (CERTIFICATE|[A-Z ]*PUBLIC KEY)-----[\w\s+/=]*|` +
	`\b(ssh-(rsa|dss|ed25519)|ecdsa-sha2-\w+) AAAA[\w+/=]*`)

// findRandomWords returns the words of a text that look generated.
func findRandomWords(text string) (spans []span) {
	text = publicKey.ReplaceAllStringFunc(text, func(key string) string { return strings.Repeat(" ", len(key)) })

	for _, at := range longWord.FindAllStringIndex(text, -1) {
		if isRandom(text[at[0]:at[1]]) {
			spans = append(spans, span{start: at[0], end: at[1], name: "key", isGuess: true})
		}
	}

	return spans
}

// findSecrets returns the parts of a text that look like secrets, in order and without overlaps.
func findSecrets(text string) []span { return mergeSpans(findSpans(text)) }

// findSpans is like findSecrets, but its spans have no order, and can overlap.
func findSpans(text string) (spans []span) {
	for _, p := range secretPatterns {
		for _, match := range p.pattern.FindAllStringSubmatchIndex(text, -1) {
			spans = append(spans, findGroup(match[2:], p.name))
		}
	}

	for _, pattern := range namedValues {
		spans = append(spans, findNamedSecrets(pattern, text)...)
	}

	spans = append(spans, findRandomWords(text)...)

	isHarmless := func(s span) bool { return s.start == s.end || reference.MatchString(text[s.start:s.end]) }

	return slices.DeleteFunc(spans, isHarmless)
}

// reference matches a value that only says where the secret comes from, such as $PASSWORD or $(cat /run/secrets/db).
var reference = regexp.MustCompile(`^(\$+\{?[A-Z_][A-Z0-9_]*\}?[;,]?$|\$+\{\w+\}|\$+\(|` + "`" + `|\{\{)`)

// syntax matches what only looks like a name with a value, and so is no secret. Its input starts two
// characters before the name; a leading .. skips them.
var syntax = regexp.MustCompile(`(?s)^(?:` +
	`//[\w.-]+:\d{1,5}(?:/[^@]*)?|` + // a host with its port
	`\$\{\w+:-\}.*|` + // a variable of the shell with an empty default
	`..[\w.]+ ===?|` + // a comparison
	`..[\w.]+(?: = |:)[A-Za-z_.]+\((?:[A-Za-z_]*\);?|\d,)?|` + // a call
	`..(?i:auth): (?:/[a-z0-9.-]+)+/?|` + // a path
	`..\w+:\[\[:\w+:\]\].*|` + // a regular expression
	`..[\w.]+["']?\s*[=:]\s*process\.env\.\w+[;,]?|` + // a variable of the environment in JavaScript
	`..PASSWORD :'\w+` + // a variable of psql
	`)$`)

// isSyntax reports whether the name and value from start to end of a text are part of a URL or a program.
func isSyntax(text string, start, end int) bool {
	return start >= 2 && syntax.MatchString(text[start-2:end])
}

// findNamedSecrets returns the values of a pattern of namedValues whose names suggest secrets.
//
// After a secret, the search resumes behind the value. Any other value can contain further names, as in
// url=db?password=x, so the search resumes behind the name and rescans the value. A budget keeps the time linear: once
// it is used up, a long value is hidden or skipped as a whole.
func findNamedSecrets(pattern *regexp.Regexp, text string) (spans []span) {
	budget := min(50*len(text), 1<<20) // bytes

	for offset := 0; offset < len(text); {
		match := pattern.FindStringSubmatchIndex(text[offset:])
		if match == nil {
			break
		}

		// match has pairs of start and end, relative to offset: the whole match, the name, and the forms of the value.
		matchEnd, nameStart, nameEnd := offset+match[1], offset+match[2], offset+match[3]
		name := text[nameStart:nameEnd]
		valueSpan := findGroup(match[4:], name)
		valueSpan.start += offset
		valueSpan.end += offset

		// Short values are cheap to read again, so they are exempt from the budget.
		const shortValue = 200 // bytes
		if length := valueSpan.end - valueSpan.start; length > shortValue {
			budget -= length
		}

		canRescan := budget > 0 || valueSpan.end-valueSpan.start <= shortValue
		if canRescan {
			valueSpan.end = findParameterEnd(text, nameStart, valueSpan)
		}

		content := text[valueSpan.start:valueSpan.end]
		isValue := !notValue.MatchString(content)

		switch {
		case isValue && IsSecretValue(name, content) && !isSyntax(text, nameStart, valueSpan.end):
			valueSpan.isGuess = isVagueName(name) && len(findRandomWords(content)) == 0
			spans = append(spans, valueSpan)
			offset = valueSpan.end
		case canRescan:
			offset = nameEnd
		// The budget is used up. Hide the whole value, rather than print a secret that may be in it.
		case secretName.MatchString(strings.ToLower(content)):
			spans = append(spans, valueSpan)
			offset = matchEnd
		default:
			offset = matchEnd
		}
	}

	return spans
}

// notValue matches what follows a name without being its value: an option, the rest of a URL, or a block of YAML.
var notValue = regexp.MustCompile(`^(--|//|[|>][+-]?$)`)

// findParameterEnd returns where a value ends, if its name is a parameter of a URL or a connection string. Users
// set the variable to the secret alone, so further parameters must not be a part of it.
func findParameterEnd(text string, nameStart int, valueSpan span) int {
	// A parameter has a separator before its name, and no quote before its value. A quoted value ends at its quote.
	if nameStart == 0 || text[valueSpan.start-1] != '=' {
		return valueSpan.end
	}

	next := nextParameters[text[nameStart-1]]
	if next == nil {
		return valueSpan.end
	}

	if at := next.FindStringIndex(text[valueSpan.start:valueSpan.end]); at != nil {
		return valueSpan.start + at[0]
	}

	return valueSpan.end
}

// nextParameters match the start of the next parameter, by the character before the current one. In a connection
// string, a name can have spaces, and the last value can end with a semicolon.
var nextParameters = map[byte]*regexp.Regexp{
	'?': regexp.MustCompile(`&[\w.-]+=`),
	'&': regexp.MustCompile(`&[\w.-]+=`),
	';': regexp.MustCompile(`;([A-Za-z]+(=|$)|$)`),
}

// findGroup returns the first group that has matched, from pairs of indexes.
func findGroup(groups []int, name string) span {
	for i := 0; i < len(groups); i += 2 {
		if groups[i] >= 0 {
			return span{start: groups[i], end: groups[i+1], name: name}
		}
	}

	return span{}
}

// mergeSpans sorts spans, and joins those that overlap.
func mergeSpans(spans []span) (merged []span) {
	slices.SortStableFunc(spans, func(a, b span) int { return cmp.Compare(a.start, b.start) })

	for _, s := range spans {
		if last := len(merged) - 1; last >= 0 && s.start < merged[last].end {
			merged[last].end = max(merged[last].end, s.end)
		} else {
			merged = append(merged, s)
		}
	}

	return merged
}
