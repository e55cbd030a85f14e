package auth

import (
	"strings"

	"github.com/flotilla-registry/flotilla/internal/oci"
)

// These limits are in bytes. The history stores the name of an actor only up to maxAddressLength.
const (
	maxAccountNameLength = 64
	maxAddressLength     = 128
)

// addressSymbols may appear before the @ of an address, beside the characters of a plain name. RFC 5322 also
// has "*", which would be a pattern in rules, and "/" and "%", which proxies treat specially in a path.
const addressSymbols = "!#$&'+=?^`{|}~"

// These names stand for the mesh's own actors in the history and the audit log. They grant nothing.
// An account may have one of them too, and is then recorded under another; see ActorName.
const (
	OperatorName  = "operator"  // holders of the mesh's secret
	RetentionName = "retention" // retention rules
	SiteListName  = "site-list" // the list that a site follows
)

// ActorName returns the name under which the history and the logs record an account. That is its own
// name, or "account:NAME" if the mesh uses that name for itself. No account's name has a colon.
func ActorName(account string) string {
	if isMeshActor(account) {
		return "account:" + account
	}
	return account
}

func isMeshActor(name string) bool {
	return name == OperatorName || name == RetentionName || name == SiteListName
}

// checkNotReserved refuses the names of the mesh's own actors where an administrator does not choose
// the name, as with single sign-on.
func checkNotReserved(name string) error {
	if isMeshActor(name) {
		return oci.ErrUnsupported.Because("the account name %s is reserved: the mesh uses it for its own changes", name)
	}
	return nil
}

// CheckAccountName returns ErrUnsupported unless name is valid for an account of the mesh. A valid
// name has 1 to 64 lower-case letters, digits, ".", "_" and "-", starts with a letter or digit, and
// is not "anonymous". An e-mail address in lower case is valid too. The name of a team's robot is
// not; see TeamOfRobot.
func CheckAccountName(name string) error {
	if !isPlainName(name) && !isEmailName(name) {
		return oci.ErrUnsupported.Because("invalid account name %.80q: use 1 to %d lower-case letters, digits, . _ and -, starting with a letter or digit, or an e-mail address in lower case of up to %d bytes", name, maxAccountNameLength, maxAddressLength)
	}
	return nil
}

// isPlainName reports whether nodes of every version accept name for an account.
func isPlainName(name string) bool {
	return name != "" && len(name) <= maxAccountNameLength && name != anonymousName &&
		!strings.ContainsAny(name[:1], "._-") && !strings.ContainsFunc(name, func(r rune) bool { return !isNameRune(r) })
}

func isEmailName(name string) bool {
	local, domain, _ := strings.Cut(name, "@")
	return len(name) <= maxAddressLength && local != "" && domain != "" &&
		!strings.ContainsAny(local[:1], ".-"+addressSymbols) && !strings.ContainsAny(domain[:1], "._-") &&
		!strings.ContainsFunc(local, func(r rune) bool { return !isNameRune(r) && !IsAddressSymbol(r) }) &&
		!strings.ContainsFunc(domain, func(r rune) bool { return !isNameRune(r) })
}

// IsAddressSymbol reports whether r can be in the name of an account, but only if that is an e-mail address.
func IsAddressSymbol(r rune) bool { return r == '@' || strings.ContainsRune(addressSymbols, r) }

// toLowerASCII converts only ASCII letters to lower case. Unicode case mapping would turn the Kelvin sign
// into k, and could thus turn one person's e-mail address into another's.
func toLowerASCII(name string) string {
	return strings.Map(func(r rune) rune {
		if r >= 'A' && r <= 'Z' {
			return r - 'A' + 'a'
		}
		return r
	}, name)
}

// resolveLoginName returns the account name for a name typed at login, so that an e-mail address may be typed
// with capital letters. Names in the htpasswd file stay case-sensitive, and take precedence.
func (a *Authority) resolveLoginName(s *snapshot, name string) string {
	if !strings.Contains(name, "@") {
		return name
	}
	if _, exists := a.lookupAccount(s, name); exists {
		return name
	}
	lower := toLowerASCII(name)
	if acc, exists := a.lookupAccount(s, lower); exists && acc == s.accounts[lower] {
		return lower
	}
	return name
}

// teamSeparator joins the names of a team and its robot. No other account of the mesh can have such a
// name, so the name alone tells who manages the robot.
const teamSeparator = "+"

// TeamOfRobot returns the team in a name such as shop+ci, or "" if name has another form.
func TeamOfRobot(name string) string {
	team, robot, _ := strings.Cut(name, teamSeparator)
	if len(name) > maxAccountNameLength || !isPlainName(robot) || !isPlainName(team) {
		return ""
	}
	return team
}

// CheckRobotName is like CheckAccountName, but also accepts the name of a team's robot.
func CheckRobotName(name string) error {
	if TeamOfRobot(name) != "" {
		return nil
	}
	return CheckAccountName(name)
}

// These hints describe the names that isHtpasswdName and isValidLoginName accept, for error messages.
const (
	htpasswdNameHint = "use 1 to 64 of the characters A-Z a-z 0-9 . _ - @ + $, starting with a letter or digit"
	loginNameHint    = htpasswdNameHint + ", or an e-mail address"
)

// isValidLoginName reports whether a login with this name can belong to any kind of account.
func isValidLoginName(name string) bool {
	return isHtpasswdName(name) || isEmailName(toLowerASCII(name))
}

// isHtpasswdName reports whether name is valid in an htpasswd file. Such files often come from other
// systems, with names like Jenkins or robot$ci. Names are case-sensitive.
func isHtpasswdName(name string) bool {
	isValid := name != "" && len(name) <= maxAccountNameLength && name != anonymousName
	for i, r := range name {
		isUpper := r >= 'A' && r <= 'Z'
		isValid = isValid && (isNameRune(r) || isUpper || strings.ContainsRune("@+$", r)) && (i > 0 || !strings.ContainsRune("._-@+$", r))
	}
	return isValid
}

func isNameRune(r rune) bool {
	return (r >= 'a' && r <= 'z') || (r >= '0' && r <= '9') || r == '.' || r == '_' || r == '-'
}
