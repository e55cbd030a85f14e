package lost

import (
	"encoding/json"
	"net/url"
	"slices"
	"strings"
	"time"
)

// recipe says which commands repeat the edits of one kind of setting.
type recipe struct {
	// add, set and remove are commands without their flags. A word in braces stands for the value of that field, and
	// {} for the setting's ID. Without set, add also changes the setting, and then gets all its flags.
	add, set, remove string
	// identity has the fields whose flags select the setting. Each command gets them.
	identity []string
	// flags is also the list of the fields that hold no secret.
	flags map[string]flag
	// derived has the fields that the mesh sets by itself.
	derived []string
}

// flag returns the arguments that give a field its value, or none if that is impossible. value is nil for the default.
type flag func(e settingEdit, value json.RawMessage) []string

// findRecipe returns the zero recipe for a table that only a document changes. A document replaces whole sections, and so
// would undo the changes of the recovered mesh.
func findRecipe(table string) recipe {
	switch table {
	case "quota":
		return recipe{add: "quota set {repositories} {bytes}", remove: "quota remove {repositories}"}
	case "auth/team":
		return recipe{
			add: "team add {}", set: "team add {}", remove: "team remove {} --yes",
			flags: map[string]flag{"folder": textFlag("folder"), "admins": listFlag("admin")},
		}
	case "bundle-trust":
		return recipe{
			add: "bundle trust {public}", remove: "bundle trust {} --remove",
			flags: map[string]flag{"allow": listFlag("allow")},
		}
	case "site-identity":
		return recipe{
			add: "edge trust set", set: "edge trust set",
			flags:   map[string]flag{"url": originFlag("url"), "names": listFlag("names")},
			derived: []string{"revision", "bundleKeys", "retiredKeys"},
		}
	case "pin", "site-pin":
		return newPinRecipe(table == "site-pin")
	case "site":
		return newSiteRecipe()
	case "token":
		return newSiteTokenRecipe()
	case "sync":
		return newSyncRecipe()
	case "upstream":
		return newUpstreamRecipe()
	case "webhook":
		return newWebhookRecipe()
	}
	return recipe{}
}

func newPinRecipe(isForSites bool) recipe {
	r := recipe{
		add: "pin add", remove: "pin remove",
		identity: []string{"zone", "site", "labels", "repo", "tag", "list"},
		flags: map[string]flag{
			"zone":             textFlag("zone"),
			"site":             textFlag("site"),
			"labels":           listFlag("label"),
			"repo":             textFlag("repo"),
			"tag":              textFlag("tag"),
			"list":             textFlag("list"),
			namesField:         func(settingEdit, json.RawMessage) []string { return []string{namesFromInput} },
			"platform":         textFlag("platform"),
			"platforms":        listFlag("platform"),
			"copies":           literalFlag("copies", "1"),
			"newest":           literalFlag("newest", "0"),
			"together":         literalFlag("together", "false"),
			"attachments":      listFlag("attachments"),
			"waitForUnmetered": durationFlag("wait-for-unmetered"),
		},
	}
	if isForSites {
		r.add += " --yes"
		r.remove += " --yes"
	}
	return r
}

// newProfileFlags returns the flags that sites and their tokens share.
func newProfileFlags() map[string]flag {
	return map[string]flag{
		"allow":                  listFlag("allow"),
		"labels":                 formatLabels,
		"grace":                  durationFlag("grace"),
		"settings.window":        textFlag("window"),
		"settings.timeZone":      textFlag("time-zone"),
		"settings.rate":          literalFlag("rate", "0"),
		"settings.budget":        formatBudget,
		"settings.monthlyBudget": formatBudget,
		"settings.budgetDay":     literalFlag("budget-day", "1"),
		"settings.every":         durationFlag("every"),
	}
}

func newSiteRecipe() recipe {
	return recipe{
		add: "edge add {}", set: "edge set {} --yes", remove: "edge remove {}",
		flags: newProfileFlags(),
		derived: []string{
			"tokenHash", "tokenExpires", "tokenName", "by", "secretHash", "meshID", "enrolled",
			"claimed", "claimant", "namedAt", "settings.resume.centre",
		},
	}
}

func newSiteTokenRecipe() recipe {
	flags := newProfileFlags()
	flags["names"] = textFlag("names")
	flags["uses"] = literalFlag("uses", "0")
	flags["expires"] = formatExpiry
	return recipe{
		add: "edge token add {}", remove: "edge token remove {}",
		flags: flags, derived: []string{"name", "used", "hash", "by"},
	}
}

func newSyncRecipe() recipe {
	return recipe{
		add: "sync add {repo}", set: "sync set {repo}", remove: "sync remove {repo}",
		flags: map[string]flag{
			"tags":        listFlag("tag"),
			"excludeTags": listFlag("exclude-tag"),
			"platforms":   listFlag("platform"),
			"every":       durationFlag("every"),
			"prune":       literalFlag("prune", "false"),
			"semver":      textFlag("semver"),
			"newest":      literalFlag("newest", "0"),
			"hours":       textFlag("hours"),
		},
		derived: []string{"added"},
	}
}

func newUpstreamRecipe() recipe {
	return recipe{
		add: "upstream add {host}", set: "upstream set {host}", remove: "upstream remove {host}",
		flags: map[string]flag{
			"url":         originFlag("url"),
			"prefix":      textFlag("prefix"),
			"helper":      textFlag("helper"),
			"expectLogin": literalFlag("expect-login", "false"),
			"cacheCopies": literalFlag("cache-copies", "1"),
			"allow":       listFlag("allow"),
			"deny":        listFlag("deny"),
			"minAge":      durationFlag("min-age"),
			"checkAfter":  durationFlag("check-after"),
			"zones":       listFlag("zone"),
			"offline":     literalFlag("offline", "false"),
		},
		derived: []string{"pending", "own", "left", "ownYields", "removed"},
	}
}

func newWebhookRecipe() recipe {
	return recipe{
		add: "webhook add {name}", set: "webhook set {name}", remove: "webhook remove {name}",
		flags: map[string]flag{
			"url":          originFlag("url"),
			"repositories": listFlag("repo"),
			"tags":         listFlag("tag"),
			"events":       listFlag("event"),
			"format":       textFlag("format"),
			"registry":     textFlag("registry"),
			"zone":         textFlag("zone"),
			"batch":        literalFlag("batch", "1"),
			"contentType":  textFlag("content-type"),
			"skipCopies":   literalFlag("skip-copies", "false"),
		},
		derived: []string{"id", "start", "edits", "by", "urlBy"},
	}
}

// namesField is the list of images of a pin, which its command reads from standard input, as namesFromInput says.
const (
	namesField     = "names"
	namesFromInput = "--images=-"
)

// repeat returns the command for e. An edit of only derived fields is covered without one.
func (r recipe) repeat(e settingEdit) (commands []string, isCovered bool) {
	template := r.set
	fields := e.fields
	isWhole := e.isAdded || r.set == ""
	switch {
	case e.isRemoved:
		template = r.remove
		fields = nil
	case isWhole:
		template = r.add
		fields = slices.Concat(e.values.listFields(), fields)
	}

	// The value is unknown if the audit trail has cut it, or if the log lacks it and a later change has removed it.
	needsValue := !e.isRemoved || len(r.identity) > 0
	words, named, isExpanded := expandTemplate(template, e)
	if !isExpanded || (needsValue && len(e.values) == 0) {
		return nil, false
	}
	for _, field := range r.identity {
		if e.values[field] != nil {
			fields = append(fields, field)
		}
	}
	fields = slices.DeleteFunc(slices.Clone(fields), func(field string) bool {
		return slices.Contains(named, field) || r.isDerived(field)
	})

	// A part of an edit could do harm, such as a new URL with the old password.
	flags, isCovered := r.formatFlags(e, fields)
	if !isCovered {
		return nil, false
	}
	if len(flags) == 0 && !isWhole && !e.isRemoved {
		return nil, true
	}

	commands = appendCommand(nil, slices.Concat(words, flags)...)
	if slices.Contains(flags, namesFromInput) {
		commands = addInput(commands, strings.Split(strings.TrimSpace(decode[string](e.values[namesField])), "\n"))
	}
	return commands, len(commands) > 0
}

func (r recipe) isDerived(field string) bool {
	return slices.ContainsFunc(r.derived, func(derived string) bool { return isWithin(field, derived) })
}

func (r recipe) formatFlags(e settingEdit, fields []string) (arguments []string, isCovered bool) {
	for _, field := range slices.Compact(slices.Sorted(slices.Values(fields))) {
		var formatted []string
		if format := r.flags[field]; format != nil {
			formatted = format(e, e.values[field])
		}
		if len(formatted) == 0 {
			return nil, false
		}

		// Two fields may share a flag.
		if !slices.Contains(arguments, formatted[0]) {
			arguments = append(arguments, formatted...)
		}
	}
	return arguments, true
}

// expandTemplate also returns the fields that it has used.
func expandTemplate(template string, e settingEdit) (words, fields []string, isExpanded bool) {
	for word := range strings.FieldsSeq(template) {
		field, isPlaceholder := strings.CutPrefix(strings.TrimSuffix(word, "}"), "{")
		switch {
		case !isPlaceholder:
			words = append(words, word)
		case field == "":
			words = append(words, e.id)
		case e.values[field] == nil:
			return nil, nil, false
		default:
			words = append(words, formatWords(e.values[field])...)
			fields = append(fields, field)
		}
	}
	return words, fields, len(words) > 0
}

// formatWords returns a text or a number as one word, and a list as one word for each item.
func formatWords(value json.RawMessage) []string {
	switch value[0] {
	case '[':
		return decode[[]string](value)
	case '"':
		return []string{decode[string](value)}
	}
	return []string{string(value)}
}

func textFlag(name string) flag {
	return func(_ settingEdit, value json.RawMessage) []string {
		return []string{"--" + name + "=" + decode[string](value)}
	}
}

// literalFlag is for a number or a boolean.
func literalFlag(name, byDefault string) flag {
	return func(_ settingEdit, value json.RawMessage) []string {
		if value == nil {
			return []string{"--" + name + "=" + byDefault}
		}
		return []string{"--" + name + "=" + string(value)}
	}
}

func durationFlag(name string) flag {
	return func(_ settingEdit, value json.RawMessage) []string {
		return []string{"--" + name + "=" + decode[time.Duration](value).String()}
	}
}

func listFlag(name string) flag {
	return func(_ settingEdit, value json.RawMessage) (arguments []string) {
		items := decode[[]string](value)
		if len(items) == 0 {
			return []string{"--" + name + "="}
		}
		for _, item := range items {
			arguments = append(arguments, "--"+name+"="+item)
		}
		return arguments
	}
}

// originFlag is for a URL. It refuses one with more than a scheme and a host, because the rest may be a token.
func originFlag(name string) flag {
	return func(e settingEdit, value json.RawMessage) []string {
		text := decode[string](value)
		parsed, err := url.Parse(text)
		if err != nil || (text != "" && strings.TrimSuffix(text, "/") != parsed.Scheme+"://"+parsed.Host) {
			return nil
		}
		return textFlag(name)(e, value)
	}
}

// formatExpiry gives the lifetime that the client has asked for, because the flag takes no date.
func formatExpiry(e settingEdit, value json.RawMessage) []string {
	lifetime := decode[time.Time](value).Sub(e.time).Round(time.Minute)
	if lifetime <= 0 {
		return nil
	}
	return []string{"--expires=" + lifetime.String()}
}

// formatBudget serves two fields, since a budget for the month replaces one for the day.
func formatBudget(e settingEdit, _ json.RawMessage) []string {
	if monthly := e.values["settings.monthlyBudget"]; monthly != nil {
		return []string{"--budget=" + string(monthly) + "/month"}
	}
	return literalFlag("budget", "0")(e, e.values["settings.budget"])
}

// formatLabels changes only the labels that e has changed, and so keeps those that the recovered mesh has set.
func formatLabels(e settingEdit, value json.RawMessage) (arguments []string) {
	if e.isAdded {
		return listFlag("label")(e, value)
	}

	before := decode[[]string]([]byte(e.shown["labels"].Before))
	after := decode[[]string]([]byte(e.shown["labels"].After))
	for _, label := range before {
		key, _, _ := strings.Cut(label, "=")
		if !slices.ContainsFunc(after, func(kept string) bool { return strings.HasPrefix(kept, key+"=") }) {
			arguments = append(arguments, "--remove-label="+key)
		}
	}
	for _, label := range after {
		if !slices.Contains(before, label) {
			arguments = append(arguments, "--set-label="+label)
		}
	}
	return arguments
}
