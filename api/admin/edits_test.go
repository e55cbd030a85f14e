package admin_test

import (
	"encoding/json"
	"reflect"
	"slices"
	"testing"

	"github.com/flotilla-registry/flotilla/api/admin"
)

// TestEditsChangeOnlyWhatTheyName also makes a new field of a setting join its edit.
func TestEditsChangeOnlyWhatTheyName(t *testing.T) {
	checkEdit(t, admin.UpstreamEdit.Apply, "Host", "TakenOver")
	checkEdit(t, admin.SyncEdit.Apply, "Repo")
	checkEdit(t, admin.WebhookEdit.Apply, "Name")
	checkEdit(t, admin.PinEdit.Apply, "Zone", "Repo", "Tag", "List")
	checkEdit(t, admin.SitePinEdit.Apply, "Site", "Labels", "Repo", "Tag", "List")
	checkEdit(t, admin.TeamEdit.Apply, "Name")
}

// checkEdit empties each field of a full setting, with an edit that has passed through JSON.
func checkEdit[E, T any](t *testing.T, apply func(E, T) T, fixed ...string) {
	var full T
	for _, value := range reflect.ValueOf(&full).Elem().Fields() {
		sample := map[reflect.Kind]string{reflect.String: `"a"`, reflect.Bool: "true", reflect.Int: "2", reflect.Int64: "2", reflect.Slice: `["a"]`}[value.Kind()]
		if err := json.Unmarshal([]byte(sample), value.Addr().Interface()); err != nil {
			t.Fatal(err)
		}
	}
	for field := range reflect.TypeFor[T]().Fields() {
		var sent, received E
		want := full
		inEdit, inSetting := reflect.ValueOf(&sent).Elem().FieldByName(field.Name), reflect.ValueOf(&want).Elem().FieldByName(field.Name)
		switch {
		case slices.Contains(fixed, field.Name):
		case !inEdit.IsValid():
			t.Errorf("%T lacks %s", sent, field.Name)
		case inEdit.Kind() == reflect.Slice:
			inEdit.Set(reflect.ValueOf([]string{}))
			inSetting.Set(inEdit)
		default:
			inEdit.Set(reflect.New(field.Type))
			inSetting.SetZero()
		}
		body, err := json.Marshal(sent)
		if err != nil || json.Unmarshal(body, &received) != nil || !reflect.DeepEqual(apply(received, full), want) {
			t.Errorf("%T %s gives %+v, %v", sent, body, apply(received, full), err)
		}
	}
}
