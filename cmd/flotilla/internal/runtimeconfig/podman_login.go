package runtimeconfig

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// podmanAuthFile holds logins of the user root. podman, buildah, skopeo and CRI-O read it after the
// file that podman login writes, which does not outlast a reboot.
const podmanAuthFile = "root/.config/containers/auth.json"

// podmanLogin is an entry of auth.json. JSON has no comments for markers, so a field that podman
// ignores marks flotilla's entries.
type podmanLogin struct {
	Auth       string `json:"auth"`
	IsFlotilla bool   `json:"flotilla"`
}

func renderPodmanLogin(s Setup) Fragment {
	logins := map[string]podmanLogin{}
	for _, node := range s.Nodes {
		logins[node.Host] = podmanLogin{s.basicCredentials(), true}
	}
	return Fragment{file: podmanAuthFile, text: string(encodeJSON(map[string]any{"auths": logins})), isSecret: true}
}

// encodeJSON encodes strings and parts of JSON that was decoded before, which cannot fail.
func encodeJSON(value any) []byte {
	b, _ := json.MarshalIndent(value, "", "\t")
	return append(b, '\n')
}

// authFile is an auth.json, with all fields that others have written.
type authFile struct{ fields, logins map[string]json.RawMessage }

func parseAuthFile(text []byte) (f authFile, err error) {
	if len(text) > 0 {
		err = json.Unmarshal(text, &f.fields)
	}
	if logins := f.fields["auths"]; err == nil && logins != nil {
		err = json.Unmarshal(logins, &f.logins)
	}
	return f, err
}

// encode returns the text of the file, or nil if nothing is left in it.
func (f authFile) encode() []byte {
	fields := map[string]json.RawMessage{}
	maps.Copy(fields, f.fields)
	fields["auths"] = encodeJSON(f.logins)
	if len(fields) == 1 && len(f.logins) == 0 {
		return nil
	}
	return encodeJSON(fields)
}

// addLogins merges the fragment's logins into the text of an auth.json, and fails if a host already has a
// login. The file's values are kept, but its formatting is not.
func addLogins(old []byte, fragment Fragment) ([]byte, error) {
	f, oldErr := parseAuthFile(old)
	added, addedErr := parseAuthFile([]byte(fragment.text))
	if errors.Join(oldErr, addedErr) != nil {
		return nil, errors.New("is not a JSON file of logins") // the parser's message may quote a part of a password
	}
	for _, host := range slices.Sorted(maps.Keys(f.logins)) {
		if added.logins[host] != nil {
			return nil, fmt.Errorf("already has a login for %s", host)
		}
		added.logins[host] = f.logins[host]
	}
	f.logins = added.logins
	return f.encode(), nil
}

// removeLogins removes flotilla's logins from the text of an auth.json. A file without any is returned
// unchanged.
func removeLogins(old []byte) (rest []byte, found bool) {
	f, err := parseAuthFile(old)
	maps.DeleteFunc(f.logins, func(_ string, entry json.RawMessage) bool {
		var login podmanLogin
		isOurs := json.Unmarshal(entry, &login) == nil && login.IsFlotilla
		found = found || isOurs
		return isOurs
	})
	if err != nil || !found {
		return old, false
	}
	return f.encode(), true
}
