package admin

import (
	"strings"
	"time"
)

// AuditList is the response of GET /flotilla/v1/audit.
type AuditList struct {
	Entries  []AuditEntry `json:"entries"`           // newest first
	More     bool         `json:"more"`              // older entries match too; pass the last Number as before
	Dropped  int64        `json:"dropped,omitempty"` // entries that the trail has dropped to stay within its limits
	Warnings []string     `json:"warnings,omitempty"`
}

// AuditEntry is one change, or one operation such as a backup, in the audit trail of the mesh.
type AuditEntry struct {
	Number    uint64    `json:"number"`
	Time      time.Time `json:"time"`
	Account   string    `json:"account"`
	Operation string    `json:"operation"` // the ID of an operation of the admin API, or another name from docs/reference/audit-records.md
	AuditDetails
}

// AuditDetails says where an operation came from, and what it did.
type AuditDetails struct {
	Node       string            `json:"node"`               // the node that did it
	Remote     string            `json:"remote,omitempty"`   // the client's address; empty for the file of --apply
	Request    string            `json:"request,omitempty"`  // the request's ID in that node's logs
	Workload   string            `json:"workload,omitempty"` // the subject of the token with which a robot logged in
	Subject    string            `json:"subject,omitempty"`  // what the operation concerns, if only the request's body names it
	Parameters map[string]string `json:"parameters,omitempty"`
	Error      string            `json:"error,omitempty"` // why an operation that had begun did not finish

	Diff        []AuditChange `json:"diff,omitempty"`        // changes of access come first
	DiffOmitted int           `json:"diffOmitted,omitempty"` // changes that did not fit
}

// AuditChange is the change of one field of a setting. Values are text, or JSON for lists and objects. Each secret
// in them is replaced by "(hidden)", and a value that was cut ends with an ellipsis.
type AuditChange struct {
	Key       string   `json:"key"`                 // the setting, such as auth/account/ann
	OtherKeys []string `json:"otherKeys,omitempty"` // further settings with the same change
	Field     string   `json:"field,omitempty"`     // such as anonymous.pull or rules[2]; empty for the whole setting
	Before    string   `json:"before,omitempty"`    // empty if the field or setting was added
	After     string   `json:"after,omitempty"`     // empty if it was removed
}

// DescribePause returns "paused" or "resumed" if the change does that to a site, and otherwise "".
func (c AuditChange) DescribePause() string {
	switch {
	case c.Field != "settings.resume.hash":
		return ""
	case c.After == "paused":
		return "paused"
	case c.After == "(hidden)":
		return "paused or resumed"
	}
	return "resumed"
}

// IsBookkeeping reports whether the change only accompanies a pause or a resume, and tells a reader nothing more.
func (c AuditChange) IsBookkeeping() bool { return c.Field == "settings.resume.centre" }

// FormatAuditDiff returns a line for each change, which starts with "+" for an addition, "-" for a removal, and "~" for
// another change. A last line counts the omitted changes, if there are any.
func FormatAuditDiff(diff []AuditChange, omitted int) (lines []string) {
	for _, c := range diff {
		name := QuoteIfUnprintable(strings.Join(append([]string{c.Key}, c.OtherKeys...), ", "))
		if c.IsBookkeeping() {
			continue
		}
		if pause := c.DescribePause(); pause != "" {
			lines = append(lines, "~ "+name+": "+pause)
			continue
		}
		if c.Field != "" {
			name += " " + QuoteIfUnprintable(c.Field)
		}

		before := QuoteIfUnprintable(c.Before)
		after := QuoteIfUnprintable(c.After)
		switch {
		case before == "":
			lines = append(lines, "+ "+name+": "+after)
		case after == "":
			lines = append(lines, "- "+name+": "+before)
		default:
			lines = append(lines, "~ "+name+": "+before+" -> "+after)
		}
	}

	if omitted > 0 {
		lines = append(lines, "and "+Pluralize(omitted, "more change", "more changes")+", which did not fit")
	}
	return lines
}
