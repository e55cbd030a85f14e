package admin

import (
	"time"

	"github.com/opencontainers/go-digest"
)

// MaxForecastImages limits the images of one forecast.
const MaxForecastImages = 64

// ForecastQuery holds the parameters of GET /flotilla/v1/site-forecast.
type ForecastQuery struct {
	SiteSelector
	Images    []string // each REPO:TAG or REPO@DIGEST
	Platforms []string // if not empty, they replace those of the sites' pins
}

// Forecast is what some images will take on the links of sites. Like LinkCost, it covers layers and configurations.
type Forecast struct {
	Images []ForecastImage `json:"images"`
	Sites  int             `json:"sites"` // that will get at least one of the images
	Size   int64           `json:"size"`  // of the blobs that these sites lack, summed over them
	Bytes  int64           `json:"bytes"` // that will cross their links
	// WaitingBytes is the part of Bytes that waits for an unmetered link. ForecastLimits leaves it out.
	WaitingBytes int64 `json:"waitingBytes,omitempty"`
	ForecastLimits
	// Groups has the 50 groups that take the most bytes, and OmittedGroups counts the others.
	Groups        []ForecastGroup `json:"groups"`
	OmittedGroups int             `json:"omittedGroups,omitempty"`
	// Whole has the five layers that will take the most bytes without a delta.
	Whole []WholeLayer `json:"whole,omitempty"`
	// Notes say what the forecast assumes, and which sites and platforms it leaves out.
	Notes  []string `json:"notes,omitempty"`
	Silent []string `json:"silent,omitempty"` // the members that did not answer
}

// ForecastImage is an image of a Forecast, or one that sites have.
type ForecastImage struct {
	Name   string        `json:"name"` // REPO:TAG or REPO@DIGEST
	Digest digest.Digest `json:"digest"`
}

// ForecastGroup is the sites that have the same images of the repositories, and will download the same.
type ForecastGroup struct {
	Sites int      `json:"sites"`
	Names []string `json:"names"` // the first three
	// Have has the first 20 of the HaveCount images of the repositories that the sites served at their last reports.
	Have      []ForecastImage `json:"have,omitempty"`
	HaveCount int             `json:"haveCount,omitempty"`
	// IsUnknown says that the sites may have more than is known, so that the figures are the most that they can take.
	IsUnknown bool     `json:"unknown,omitempty"`
	Platforms []string `json:"platforms,omitempty"` // empty means all
	Size      int64    `json:"size"`                // of the blobs that each site lacks
	Bytes     int64    `json:"bytes"`               // that will cross the link of each site
	// WaitingBytes is like Forecast.WaitingBytes, for each site.
	WaitingBytes int64 `json:"waitingBytes,omitempty"`
	ForecastLimits
}

// ForecastLimits compares a download with the limits of some sites. It assumes that nothing else is downloaded.
type ForecastLimits struct {
	// BudgetPercent is the largest share of a daily budget that a site will use. It is 0 if no site has a budget.
	BudgetPercent float64 `json:"budgetPercent,omitempty"`
	OverBudget    int     `json:"overBudget,omitempty"` // sites for which the rest of today's budget is too small
	// MonthlyBudgetPercent and OverMonthlyBudget are the same for the sites that have a monthly budget.
	MonthlyBudgetPercent float64 `json:"monthlyBudgetPercent,omitempty"`
	OverMonthlyBudget    int     `json:"overMonthlyBudget,omitempty"`
	// Days is the most days on which a site will download, if a daily budget, or a rate and a window, make that more than one.
	Days int `json:"days,omitempty"`
	// Duration is the longest time for which a site will download at its rate. It is 0 if no site has a rate.
	Duration time.Duration `json:"duration,omitempty"`
}
