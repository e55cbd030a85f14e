package web_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/flotilla-registry/flotilla/api/admin"
	"github.com/flotilla-registry/flotilla/api/sitelist"
	"github.com/flotilla-registry/flotilla/api/web"
)

func TestSitePageDrawsItsDaysAndListsItsReleases(t *testing.T) {
	now := time.Date(2027, 3, 14, 12, 0, 0, 0, time.UTC)
	log := admin.SiteLog{LogbookSite: admin.LogbookSite{Site: "ship-1", KnownUntil: now}}
	log.Days = []admin.UsageDay{
		{Date: "2027-03-12", Metered: admin.LinkUsage{Bytes: 1000}, Unmetered: admin.LinkUsage{Bytes: 9000}},
		{Date: "2027-03-14", Metered: admin.LinkUsage{Bytes: 1001}},
	}
	log.Entries = []admin.LogbookEntry{
		{From: now.Add(-time.Hour), Until: now, Subject: admin.LogbookTags, Repository: "nav/chart", Tag: "stable", Image: "0123456789ab"},
		{From: now.Add(-2 * time.Hour), Until: now.Add(-time.Hour), Subject: admin.LogbookTags, State: admin.LogbookUnknown},
	}

	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}
	page := httptest.NewRecorder()
	if err := pages.Write(page, http.StatusOK, web.Site{Logbook: web.NewLogbook(log, sitelist.Settings{Budget: 1000}, now)}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		"2027-03-13: unknown", "exceeded on 1 day", "Unmetered traffic from 2027-01-14 to 2027-03-14",
		"nav/chart:stable", "0123456789ab", `all tags <span class="soft">unknown`,
	} {
		if !strings.Contains(page.Body.String(), want) {
			t.Errorf("the page lacks %q", want)
		}
	}
}

func TestSitePageAddsUpTheDaysOfAMonthlyBudget(t *testing.T) {
	var log admin.SiteLog
	for date, bytes := range map[string]int64{"2027-03-08": 500, "2027-03-09": 400, "2027-03-10": 300, "2027-03-12": 200} {
		log.Days = append(log.Days, admin.UsageDay{Date: date, Metered: admin.LinkUsage{Bytes: bytes}})
	}
	pages, err := web.New()
	if err != nil {
		t.Fatal(err)
	}

	for budget, isExceeded := range map[int64]bool{900: false, 899: true} {
		view := web.NewLogbook(log, sitelist.Settings{}.WithMonthlyBudget(budget, 10), time.Date(2027, 3, 14, 12, 0, 0, 0, time.UTC))
		page := httptest.NewRecorder()
		if err := pages.Write(page, http.StatusOK, web.Site{Logbook: view}); err != nil {
			t.Fatal(err)
		}
		for text, want := range map[string]bool{
			"2027-03-09: 900 B": true, "2027-03-12: 500 B": true, "B per month": true, "B per day": false, "exceeded": isExceeded,
		} {
			if strings.Contains(page.Body.String(), text) != want {
				t.Errorf("with a budget of %d, the page has %q: %t, want %t", budget, text, !want, want)
			}
		}
	}
}
