package health

import (
	"fmt"
	"os"
	"strings"
	"time"
	_ "time/tzdata" // containers have no time zone files

	"cistern/agent/config"
)

// zoneText returns the time zone of t and its offset, such as "Europe/Berlin, UTC+01:00".
func zoneText(t time.Time) string {
	name := t.Location().String()
	if name == "Local" { // from /etc/localtime, which has no name
		name, _ = t.Zone()
	}
	if name == "UTC" {
		return name
	}
	return name + t.Format(", UTC-07:00")
}

// zoneWarning returns a warning if the uplink's limits use local time but TZ does not name a known time zone.
// In that case Go silently uses UTC.
func zoneWarning(u *config.Uplink) string {
	name := strings.TrimPrefix(os.Getenv("TZ"), ":")
	if (len(u.Schedule) == 0 && u.DailyBytes == 0) || name == "UTC0" {
		return ""
	}
	_, err := time.LoadLocation(name)
	if strings.HasPrefix(name, "/") {
		data, _ := os.ReadFile(name) // a missing file has no valid data
		_, err = time.LoadLocationFromTZData(name, data)
	}
	if err == nil {
		return ""
	}
	return fmt.Sprintf("TZ=%q is not the name of a time zone, such as Europe/Berlin, so schedule and daily_bytes use UTC", name)
}
