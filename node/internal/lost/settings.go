package lost

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"slices"
	"strings"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/metadata"
)

// settingEdit is what one command does to one setting or site record.
type settingEdit struct {
	key       string
	table, id string // the parts of key
	time      time.Time

	// fields has the paths of those that differ; none if the setting is added or removed.
	fields []string
	shown  map[string]admin.AuditChange // by the field, as the audit trail has it

	// record and values are the new value, or else the removed one.
	record record
	values fieldValues

	isAdded, isRemoved bool
	// keepsOldUntil is the expiry of the secrets that the edit adds to an account beside its own.
	keepsOldUntil time.Time
}

// record has those fields of all stored values that a command needs. None of them is a secret.
type record struct {
	// of an account
	Kind    admin.AccountKind `json:"kind"`
	Admin   bool              `json:"admin"`
	Groups  []string          `json:"groups"`
	Secrets []secret          `json:"secrets"`
	Expires time.Time         `json:"expires"`

	// of a blocked image; a blocked name has only Reason
	Repository string   `json:"repository"`
	Digest     string   `json:"digest"`
	Parts      []string `json:"parts"`
	Reason     string   `json:"reason"`
}

type secret struct {
	Expires time.Time `json:"expires"`
}

// effect is the meaning of a settingEdit.
type effect struct {
	key, subject string
	isRevocation bool
	isWhole      bool // the setting is added or removed

	commands     []string
	isByHand     bool // the commands do not cover it
	isSuperseded bool
}

// describeSettings describes l. The caller adds the effects to the change, once it has put them in order.
func describeSettings(l metadata.LoggedChange) (_ Change, effects []effect) {
	c := Change{Kind: Setting, Time: l.Time, Account: l.Account, Operation: string(l.Action)}

	var details admin.AuditDetails
	if l.Audit == nil || json.Unmarshal(l.Audit.Details, &details) != nil {
		var keys []string
		for _, e := range l.Edits {
			keys = append(keys, e.Key)
		}
		c.Subject = strings.Join(keys, ", ")
	}
	if l.Audit != nil {
		c.Operation = l.Audit.Operation
	}
	c.Diff = details.Diff
	c.DiffOmitted = details.DiffOmitted
	if c.DiffOmitted > 0 {
		c.Kind = Revocation
	}

	var subjects []string
	for _, e := range listEdits(l, details.Diff) {
		effect := e.describe()
		effect.key = e.key
		effect.isWhole = e.isAdded || e.isRemoved
		effects = append(effects, effect)

		subjects = append(subjects, effect.subject)
		if effect.isRevocation {
			c.Kind = Revocation
		}
	}
	c.Subject += strings.Join(subjects, ", ")
	if c.DiffOmitted > 0 {
		c.ByHand = []string{"the changes that did not fit"}
	}
	return c, effects
}

// listEdits returns one edit for each key of diff, which has left out the bookkeeping of l.
func listEdits(l metadata.LoggedChange, diff []admin.AuditChange) (edits []*settingEdit) {
	values := map[string][]byte{}
	for _, e := range l.Edits {
		values[e.Key] = e.After
	}

	byKey := map[string]*settingEdit{}
	for _, change := range diff {
		for _, key := range append([]string{change.Key}, change.OtherKeys...) {
			e := byKey[key]
			if e == nil {
				e = newSettingEdit(key, change, values[key])
				e.time = l.Time
				byKey[key] = e
				edits = append(edits, e)
			}
			if field, _, _ := strings.Cut(change.Field, "["); field != "" {
				e.fields = append(e.fields, field)
				e.shown[change.Field] = change
			}

			// The record may have the secrets of a later rotation.
			var added secret
			isSecret := strings.HasPrefix(change.Field, "secrets[") && json.Unmarshal([]byte(change.After), &added) == nil
			if isSecret && added.Expires.After(e.keepsOldUntil) {
				e.keepsOldUntil = added.Expires
			}
		}
	}
	return edits
}

func newSettingEdit(key string, first admin.AuditChange, value []byte) *settingEdit {
	e := &settingEdit{key: key, table: key, shown: map[string]admin.AuditChange{}}
	if _, id, hasID := strings.Cut(strings.TrimPrefix(key, "auth/"), "/"); hasID {
		e.id = id
		e.table = strings.TrimSuffix(key, "/"+id)
	}

	e.isAdded = first.Field == "" && first.Before == ""
	e.isRemoved = first.Field == "" && first.After == ""
	if e.isRemoved {
		value = []byte(first.Before)
	} else if e.isAdded && len(value) == 0 { // a later change has removed it
		value = []byte(first.After)
	}
	_ = json.Unmarshal(value, &e.record) // other kinds of settings have other fields
	e.values = parseFields(value)

	// The record of a removed upstream stays while the mesh has its images.
	if e.table == "upstream" && e.values["removed"] != nil {
		e.isRemoved = true
	}
	return e
}

func (e settingEdit) hasField(names ...string) bool {
	return slices.ContainsFunc(e.fields, func(path string) bool {
		return slices.ContainsFunc(names, func(name string) bool { return isWithin(path, name) })
	})
}

// describe takes a change of access for a revocation, unless it certainly only grants.
func (e settingEdit) describe() effect {
	switch e.table {
	case "auth/account":
		return e.describeAccount(e.id)
	case "account-block":
		return e.describeBlockedName(e.id).requireCommand()
	case "block":
		return e.describeBlock().requireCommand()
	case "site":
		return e.describeSite()
	case "settings", "housekeeping", "recall", "!open":
		return e.describeMeshSettings()
	case "block-lifted", "bundle-retired": // they accompany another edit
		return effect{subject: e.key}

	case "bundle-key":
		if e.isAdded {
			return effect{subject: e.key, commands: appendCommand(nil, "bundle", "key")}
		}
		return newRevocation(e.key, "bundle", "key", "--replace", "--yes")
	case admin.TokenKeysSetting:
		return newRevocation("all tokens", "token", "revoke-all")
	case "theft":
		if e.isAdded {
			return newRevocation(e.key, "secret", "declare-theft", "--yes")
		}
	case "upstream":
		e.isAdded = e.isAdded || (e.hasField("removed") && !e.isRemoved)
	}

	out := e.followRecipe()
	switch e.table {
	case "token":
		out.subject = "site token " + e.id
		out.isRevocation = !e.isAdded
	case "auth/team":
		out.subject = "team " + e.id
		out.isRevocation = !e.isAdded
	case "bundle-trust", "upstream", "webhook", "site-pin":
		out.isRevocation = !e.isAdded
	case "signer", "require", "theft", "site-identity":
		out.isRevocation = true
	default:
		out.isRevocation = strings.HasPrefix(e.table, "auth/")
	}
	return out
}

func newRevocation(subject string, command ...string) effect {
	return effect{subject: subject, isRevocation: true, commands: appendCommand(nil, command...)}
}

// requireCommand leaves an effect without a command to the operator.
func (e effect) requireCommand() effect {
	e.isByHand = e.isByHand || len(e.commands) == 0
	return e
}

func (e settingEdit) followRecipe() effect {
	commands, isCovered := findRecipe(e.table).repeat(e)
	return effect{subject: e.key, commands: commands, isByHand: !isCovered}
}

// describeSite has no command for a resume, which would also end a hold that protects the site from the recovery.
func (e settingEdit) describeSite() effect {
	const resumeField = "settings.resume.hash"
	isPaused := e.shown[resumeField].DescribePause() == "paused"
	if isPaused {
		e.fields = slices.DeleteFunc(slices.Clone(e.fields), func(field string) bool { return field == resumeField })
	}

	out := e.followRecipe()
	out.subject = "site " + e.id
	out.isRevocation = e.isRemoved || e.hasField("allow", "tokenHash", "secretHash")
	if e.hasField("tokenHash") {
		out.commands = appendCommand(out.commands, "edge", "add", e.id, "--replace")
	}
	if isPaused {
		out.commands = appendCommand(out.commands, "edge", "pause", e.id)
	}
	return out
}

// describeMeshSettings is for the fields of flotilla settings set. Its --yes repeats what the operator has confirmed.
func (e settingEdit) describeMeshSettings() effect {
	out := effect{subject: e.key, isRevocation: e.table == "!open"}
	fields := e.fields
	if e.isAdded {
		fields = slices.Sorted(slices.Values(e.values.listFields()))
	}

	for _, field := range fields {
		var arguments []string
		switch shown := e.shown[field].After; field {
		case "copies", "survive":
			arguments = []string{field, shown}
		case "mainZone":
			arguments = []string{"main-zone", shown}
		case "keepUntagged":
			arguments = []string{"keep-untagged", shown, "--yes"}
		case "keepDeleted":
			const byDefault = 24 * time.Hour
			arguments = []string{"keep-deleted", cmp.Or(decode[time.Duration](e.values[field]), byDefault).String(), "--yes"}
		case "keepReleases":
			arguments = []string{"keep-releases", string(e.values[field]), "--yes"}
		case "open":
			arguments = []string{"open", cmp.Or(string(e.values[field]), "false")}
		default:
			out.isByHand = true
			continue
		}
		out.commands = appendCommand(out.commands, append([]string{"settings", "set"}, arguments...)...)
	}
	return out.requireCommand()
}

func (e settingEdit) describeAccount(name string) effect {
	noun := "user"
	if e.record.Kind == admin.RobotAccount {
		noun = "robot"
	}
	out := effect{subject: noun + " " + name, isRevocation: !e.isAdded}
	add := func(verb string, flags ...string) {
		out.commands = appendCommand(out.commands, append([]string{noun, verb, name}, flags...)...)
	}

	secrets := e.record.Secrets
	switch {
	case e.isRemoved:
		add("remove")
	case e.record.Kind == "": // a later change has removed it
		out.subject = "account " + name
		return out.requireCommand()
	case e.record.Kind == admin.SSOAccount:
		if e.hasField("secrets", "generation") && len(secrets) == 0 {
			add("revoke")
		}
		return out.requireCommand()
	case e.isAdded:
		return e.describeNewAccount(noun, name)
	case e.hasField("hash") && e.keepsOldUntil.After(e.time):
		add("rotate", "--keep-old", e.keepsOldUntil.Sub(e.time).Round(time.Minute).String())
	case e.hasField("hash"):
		add("rotate")
	case e.hasField("secrets") && len(secrets) == 0:
		add("revoke-old")
	}

	if e.hasField("admin") && e.record.Admin {
		add("update", "--admin")
	} else if e.hasField("admin") {
		add("update", "--admin=false")
	}
	if e.hasField("groups") {
		add("update", "--groups="+strings.Join(e.record.Groups, ","))
	}

	// Only a document changes the expiry.
	out.isByHand = e.hasField("expires")
	return out.requireCommand()
}

// describeNewAccount has a command that asks for a password, or prints a new secret.
func (e settingEdit) describeNewAccount(noun, name string) effect {
	out := effect{subject: noun + " " + name}
	arguments := []string{noun, "add", name}
	if e.record.Admin {
		arguments = append(arguments, "--admin")
	}
	if !e.record.Expires.IsZero() {
		expiry := formatExpiry(e, e.values["expires"])
		if e.record.Kind != admin.RobotAccount || len(expiry) == 0 {
			return out.requireCommand()
		}
		arguments = append(arguments, expiry...)
	}

	out.commands = appendCommand(nil, arguments...)
	if len(e.record.Groups) > 0 {
		out.commands = appendCommand(out.commands, noun, "update", name, "--groups="+strings.Join(e.record.Groups, ","))
	}
	return out.requireCommand()
}

func (e settingEdit) describeBlockedName(name string) effect {
	// Keys are ASCII, so other names are encoded.
	if encoded, isEncoded := strings.CutPrefix(name, "="); isEncoded {
		decoded, _ := base64.RawURLEncoding.DecodeString(encoded)
		name = string(decoded)
	}

	out := effect{subject: "name " + name, isRevocation: !e.isRemoved}
	switch {
	case e.isRemoved:
		out.commands = appendCommand(nil, "user", "unblock", name)
	case e.record.Reason == "":
		out.commands = appendCommand(nil, "user", "block", name)
	default:
		out.commands = appendCommand(nil, "user", "block", name, "--reason", e.record.Reason)
	}
	return out
}

func (e settingEdit) describeBlock() effect {
	if e.record.Digest == "" {
		return effect{subject: e.key, isRevocation: !e.isRemoved}
	}

	image := e.record.Repository + "@" + e.record.Digest
	if e.isRemoved {
		return effect{subject: image, commands: appendCommand(nil, "block", "remove", e.record.Digest)}
	}

	// A block without parts may be that of an index whose platforms good images share.
	arguments := []string{"block", "add", image, "--reason", e.record.Reason}
	if len(e.record.Parts) == 0 {
		arguments = append(arguments, "--only-index")
	}
	return effect{subject: image, isRevocation: true, commands: appendCommand(nil, arguments...)}
}
