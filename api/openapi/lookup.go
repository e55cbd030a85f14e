package openapi

import (
	"slices"
	"strings"
)

// Operation describes an operation for the audit log, and for the check of its input.
type Operation struct {
	ID string
	// Params and Switches are the declared parameters in the query. Switches are the boolean ones.
	Params, Switches []string
	// IsManagement says that the operation concerns the mesh or its accounts, and does not rest on rights in
	// repositories or on a site's credential.
	IsManagement bool
	// IsDownload says that the response is a file about the whole mesh, such as a backup or the configuration.
	IsDownload bool
	// HasBody says that the operation takes a request body.
	HasBody bool
}

// Operations returns all operations by their method and path, such as "GET /flotilla/v1/sites/{site}".
func Operations() map[string]Operation {
	all := map[string]Operation{}
	for _, group := range listGroups() {
		for _, o := range group.operations {
			op := Operation{ID: o.id, IsManagement: slices.Contains([]access{forAdmins, forAuditors, forAdminsUnlessOpen, forTeamAdmins, forOwnAccount}, o.access)}
			_, isFile := o.response.(rawBody)
			op.IsDownload = isFile && op.IsManagement
			op.HasBody = o.request != nil
			for _, p := range o.params {
				switch {
				case p.in != "query":
				case p.schema["type"] == "boolean":
					op.Switches = append(op.Switches, p.name)
				default:
					op.Params = append(op.Params, p.name)
				}
			}
			all[strings.Replace(o.route, " ", " "+basePath, 1)] = op
		}
	}
	return all
}
