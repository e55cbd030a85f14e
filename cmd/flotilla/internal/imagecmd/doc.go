// Package imagecmd has the commands that list, tag and delete images, and those for their space and their events.
//
//	images.go            images, history and tag
//	tags.go              tags
//	inspect.go           inspect, and downloads of attachments
//	inspect_output.go    the text that inspect prints
//	inspect_findings.go  the vulnerabilities that inspect and tags print
//	verify.go            verify
//	undelete.go          undelete
//	rm.go                rm: its arguments, the preview and the deletion
//	rm_output.go         the texts of rm
//	retention.go         retention status and confirm
//	history_undo.go      the commands that history offers for an undo
//	vulnerabilities.go   vulnerabilities
//	webhooks.go          webhook
//	gc.go                gc
//	space.go             space, and the untagged images in the output of gc
//	quotas.go            quota
//	tag_promote.go       tag, for a tag in another repository
package imagecmd
