package lost

import (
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
	key    string
	time   time.Time
	fields []string // those that differ, without their parts; none if the setting is added or removed
	record record   // the new value, or else the removed one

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
	subject      string
	isRevocation bool
	commands     []string
}

// describeSettings describes l, and adds the keys that it may revoke to revokedLater. Revocations are repeated first, so
// what a later one has undone gets no command.
func describeSettings(l metadata.LoggedChange, revokedLater map[string]bool) Change {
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
		subjects = append(subjects, effect.subject)
		if effect.isRevocation {
			c.Kind = Revocation
			revokedLater[e.key] = true
		}
		if effect.isRevocation || !revokedLater[e.key] {
			c.Commands = append(c.Commands, effect.commands...)
		}
	}
	c.Subject += strings.Join(subjects, ", ")
	return c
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
			if parts := strings.FieldsFunc(change.Field, func(r rune) bool { return r == '.' || r == '[' }); len(parts) > 0 {
				e.fields = append(e.fields, parts[0])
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
	e := &settingEdit{key: key}
	e.isAdded = first.Field == "" && first.Before == ""
	e.isRemoved = first.Field == "" && first.After == ""
	if e.isRemoved {
		value = []byte(first.Before)
	} else if e.isAdded && len(value) == 0 { // a later change has removed it
		value = []byte(first.After)
	}
	_ = json.Unmarshal(value, &e.record) // other kinds of settings have other fields
	return e
}

func (e settingEdit) hasField(names ...string) bool {
	return slices.ContainsFunc(e.fields, func(field string) bool { return slices.Contains(names, field) })
}

// describe takes a change of access for a revocation, unless it certainly only grants.
func (e settingEdit) describe() effect {
	table, id := e.key, ""
	if i := strings.IndexByte(strings.TrimPrefix(e.key, "auth/"), '/'); i >= 0 {
		id = strings.TrimPrefix(e.key, "auth/")[i+1:]
		table = strings.TrimSuffix(e.key, "/"+id)
	}

	out := effect{subject: e.key}
	removeWith := func(command ...string) {
		if e.isRemoved {
			out.commands = appendCommand(nil, command...)
		}
	}
	switch table {
	case "auth/account":
		return e.describeAccount(id)
	case "account-block":
		return e.describeBlockedName(id)
	case "block":
		return e.describeBlock()

	case "site":
		out.subject = "site " + id
		out.isRevocation = e.isRemoved || e.hasField("allow", "tokenHash", "secretHash")
		removeWith("edge", "remove", id)
		if e.hasField("tokenHash") {
			out.commands = appendCommand(nil, "edge", "add", id, "--replace")
		}
	case "token":
		out.subject = "site token " + id
		out.isRevocation = !e.isAdded
		removeWith("edge", "token", "remove", id)
	case "auth/team":
		out.subject = "team " + id
		out.isRevocation = !e.isAdded
		removeWith("team", "remove", id, "--yes")
	case "bundle-trust":
		out.isRevocation = !e.isAdded
		removeWith("bundle", "trust", id, "--remove")
	case "bundle-key":
		out.isRevocation = !e.isAdded
		if out.isRevocation {
			out.commands = appendCommand(nil, "bundle", "key", "--replace", "--yes")
		}
	case admin.TokenKeysSetting:
		out.subject = "all tokens"
		out.isRevocation = true
		out.commands = appendCommand(nil, "token", "revoke-all")

	case "upstream", "webhook", "site-pin":
		out.isRevocation = !e.isAdded
	case "!open", "signer", "require", "theft", "site-identity":
		out.isRevocation = true
	default:
		out.isRevocation = strings.HasPrefix(table, "auth/")
	}
	return out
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
		return out
	case e.record.Kind == admin.SSOAccount:
		if e.hasField("secrets", "generation") && len(secrets) == 0 {
			add("revoke")
		}
		return out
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
	return out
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
