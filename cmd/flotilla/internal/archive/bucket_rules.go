package archive

import (
	"encoding/xml"
	"slices"
	"strings"
)

// ruleEffect is the harm that a lifecycle rule, or one of its actions, does to the blobs' objects. The worst one is the greatest.
type ruleEffect int

const (
	effectNone         ruleEffect = iota
	effectOnNoncurrent            // it expires only the versions that were deleted or replaced
	effectUnclear                 // it is not understood
	effectRemoves                 // it deletes or archives current objects
)

// xmlElement keeps all of a document, so that an unknown element is noticed.
type xmlElement struct {
	XMLName  xml.Name
	Text     string       `xml:",chardata"`
	Children []xmlElement `xml:",any"`
}

// find returns the descendants that path names.
func (e xmlElement) find(path ...string) (found []xmlElement) {
	if len(path) == 0 {
		return []xmlElement{e}
	}
	for _, child := range e.Children {
		if child.XMLName.Local == path[0] {
			found = append(found, child.find(path[1:]...)...)
		}
	}
	return found
}

// listTexts returns the texts of the descendants that path names, except the blank ones.
func (e xmlElement) listTexts(path ...string) (texts []string) {
	for _, found := range e.find(path...) {
		if strings.TrimSpace(found.Text) != "" {
			texts = append(texts, found.Text)
		}
	}
	return texts
}

// findText returns the first result of listTexts, or "".
func (e xmlElement) findText(path ...string) string { return append(e.listTexts(path...), "")[0] }

// judgeRule returns the effect on the objects in folder. A condition that it does not know counts as met.
func judgeRule(rule xmlElement, folder string) ruleEffect {
	switch {
	case rule.XMLName.Local != "Rule":
		return effectUnclear
	case len(rule.find("Action")) > 0:
		return judgeGoogleRule(rule, folder)
	}
	return judgeAmazonRule(rule, folder)
}

func judgeAmazonRule(rule xmlElement, folder string) (effect ruleEffect) {
	prefixes := slices.Concat(rule.listTexts("Prefix"), rule.listTexts("Filter", "Prefix"), rule.listTexts("Filter", "And", "Prefix"))
	tags := slices.Concat(rule.listTexts("Filter", "Tag", "Key"), rule.listTexts("Filter", "And", "Tag", "Key"))
	needsTags := len(tags) > 0 // a saver sets none
	if rule.findText("Status") == "Disabled" || needsTags || !coversFolder(prefixes, folder) {
		return effectNone
	}

	for _, part := range rule.Children {
		effect = max(effect, judgeAmazonAction(part))
	}
	return effect
}

func judgeAmazonAction(action xmlElement) (effect ruleEffect) {
	switch action.XMLName.Local {
	case "ID", "Status", "Prefix", "Filter":
		return effectNone
	case "AbortIncompleteMultipartUpload", "DelMarkerExpiration", "NoncurrentVersionTransition":
		return effectNone
	case "NoncurrentVersionExpiration":
		return effectOnNoncurrent
	case "Transition":
		return judgeTransition(action.findText("StorageClass"))
	case "Expiration", "AllVersionsExpiration":
		return judgeExpiration(action)
	}
	return effectUnclear
}

func judgeTransition(class string) ruleEffect {
	switch {
	case isArchiveClass(class):
		return effectRemoves
	case slices.Contains([]string{"STANDARD", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"}, class):
		return effectNone
	}
	return effectUnclear
}

func judgeExpiration(expiration xmlElement) (effect ruleEffect) {
	isForMarkers := expiration.findText("ExpiredObjectDeleteMarker") == "true"
	for _, field := range expiration.Children {
		name := field.XMLName.Local
		value := strings.TrimSpace(field.Text)

		// Some servers write out the fields that are not set.
		isUnset := value == "" || (isForMarkers && value == "0") || strings.HasPrefix(value, "0001-01-01")
		switch {
		case name == "ExpiredObjectDeleteMarker":
		case name != "Days" && name != "Date":
			effect = max(effect, effectUnclear)
		case !isUnset:
			effect = effectRemoves
		}
	}
	return effect
}

// judgeGoogleRule reads the form of Google's XML API, in which an action applies if all conditions are met.
func judgeGoogleRule(rule xmlElement, folder string) (effect ruleEffect) {
	prefixes := slices.Concat(rule.listTexts("Condition", "MatchesPrefix"), rule.listTexts("Condition", "MatchesPrefix", "Prefix"))
	suffixes := slices.Concat(rule.listTexts("Condition", "MatchesSuffix"), rule.listTexts("Condition", "MatchesSuffix", "Suffix"))
	if !coversFolder(prefixes, folder) || !coversDigests(suffixes) || needsNoncurrentVersion(rule) {
		return effectNone
	}

	for _, action := range rule.find("Action") {
		if len(action.Children) == 0 {
			effect = max(effect, effectUnclear)
		}
		for _, kind := range action.Children {
			effect = max(effect, judgeGoogleAction(kind.XMLName.Local))
		}
	}
	return effect
}

func judgeGoogleAction(name string) ruleEffect {
	switch name {
	case "Delete":
		return effectRemoves
	case "SetStorageClass", "AbortIncompleteMultipartUpload": // all of Google's classes can be read at once
		return effectNone
	}
	return effectUnclear
}

func needsNoncurrentVersion(rule xmlElement) bool {
	findCondition := func(name string) string { return strings.TrimSpace(rule.findText("Condition", name)) }
	newer := findCondition("NumberOfNewerVersions")
	needsNewer := newer != "" && newer != "0"
	needsNoncurrentTime := findCondition("DaysSinceNoncurrentTime") != "" || findCondition("NoncurrentTimeBefore") != ""
	return needsNewer || needsNoncurrentTime || strings.EqualFold(findCondition("IsLive"), "false")
}

// coversFolder reports whether an object in folder may have one of the prefixes. A rule without any covers all objects.
func coversFolder(prefixes []string, folder string) bool {
	return len(prefixes) == 0 || slices.ContainsFunc(prefixes, func(prefix string) bool {
		return strings.HasPrefix(folder, prefix) || strings.HasPrefix(prefix, folder)
	})
}

// coversDigests is like coversFolder for the suffixes of names that end with a digest.
func coversDigests(suffixes []string) bool {
	return len(suffixes) == 0 || slices.ContainsFunc(suffixes, func(suffix string) bool {
		rest := strings.TrimRight(suffix, "0123456789abcdef")
		return rest == "" || strings.HasSuffix(rest, "/")
	})
}
