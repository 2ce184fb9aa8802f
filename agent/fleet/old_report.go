package fleet

import (
	"bytes"
	"encoding/json"
	"slices"

	"cistern/agent/api"
)

// translateOldReport completes r, which was decoded from value, if it was written before JSON keys and warning codes
// were renamed. Such reports remain in metadata.StatusStream for a day, and upstream until their gateway reports again.
// Only the fields that affect the health summary are translated.
func translateOldReport(value []byte, r *api.Report) {
	for i := range r.Warnings {
		if code, renamed := oldCodes[r.Warnings[i].Code]; renamed {
			r.Warnings[i].Code = code
		}
	}
	hasKey := func(key string) bool { return bytes.Contains(value, []byte(key)) }
	if !slices.ContainsFunc([]string{`"centre"`, `"away"`, `"out_of_reach"`, `"may_be_away"`}, hasKey) {
		return
	}
	var old struct {
		Upstream    *string   `json:"centre"`
		Unreachable *[]string `json:"away"`
		Durability  struct {
			Unavailable      *api.Bound `json:"out_of_reach"`
			MaybeUnavailable *bool      `json:"may_be_away"`
		} `json:"durability"`
	}
	old.Upstream, old.Unreachable = &r.Upstream, &r.Unreachable
	old.Durability.Unavailable, old.Durability.MaybeUnavailable = &r.Durability.Unavailable, &r.Durability.MaybeUnavailable
	_ = json.Unmarshal(value, &old) // a value of the wrong type is ignored, like any unknown key
}

// oldCodes maps previous warning codes, which still occur in stored reports, to the current ones.
var oldCodes = map[api.Code]api.Code{
	"STORE_LATCHED":         "STORE_FAILED",
	"DISK_FULL_REFUSING":    "DISK_FULL",
	"MESSAGES_UNCONFIRMED":  "MESSAGES_UNACKED",
	"PARTITION_UNOPENED":    "PARTITION_OPEN_FAILED",
	"MENDING_WAITS":         "REPAIR_PENDING",
	"GATEWAY_DEAD":          "GATEWAY_DOWN",
	"ADDRESS_VACANT":        "VIP_UNASSIGNED",
	"ADDRESS_CONFLICT":      "VIP_CONFLICT",
	"ADDRESS_UNUSABLE":      "VIP_UNUSABLE",
	"CARD_FAILING":          "DISK_FAILING",
	"RECORDS_GIVEN_UP":      "RECORDS_DISCARDED",
	"RECORDS_MENDED":        "RECORDS_REPAIRED",
	"QUARANTINED":           "DEAD_LETTERS",
	"SITE_KEY_DIFFERS":      "SITE_KEY_MISMATCH",
	"RECORDS_STRANDED":      "ORPHANS_UNDRAINED",
	"CARD_SLOW":             "DISK_SLOW",
	"REPLICA_STARVED":       "REPLICA_MISSING_RECORDS",
	"CONFIG_DIFFERS":        "CONFIG_MISMATCH",
	"SETTINGS_REFUSED":      "SITE_CONFIG_REJECTED",
	"SETTINGS_INHERITED":    "SITE_CONFIG_INHERITED",
	"CARD_WORN":             "DISK_WORN",
	"CARD_WRITES_HIGH":      "DISK_WRITES_HIGH",
	"BOARD_PART":            "BOARD_HARDWARE_FAILED",
	"DAILY_BYTES_SPENT":     "DAILY_BYTES_EXHAUSTED",
	"DEVICES_REFUSED":       "DEVICES_REJECTED",
	"ACCESS_ENDED":          "ACCESS_REVOKED",
	"SHARE_USED_UP":         "QUOTA_EXCEEDED",
	"SESSIONS_NOT_KEPT":     "SESSIONS_NOT_STORED",
	"RETAINED_NOT_KEPT":     "RETAINED_NOT_STORED",
	"MESSAGES_REFUSED":      "MESSAGES_REJECTED",
	"SUBSCRIPTIONS_REFUSED": "SUBSCRIPTIONS_REJECTED",
	"KAFKA_REQUEST_REFUSED": "KAFKA_REQUEST_REJECTED",
	"FILE_WRONG":            "FILE_INVALID",
	"CERTIFICATE_EXPIRES":   "CERTIFICATE_EXPIRING",
	"CLOCK_WRONG":           "CLOCK_SKEW",
	"WRITE_BUDGET_SPENT":    "WRITE_BUDGET_EXHAUSTED",
	"SETTINGS_ON_TRIAL":     "SITE_CONFIG_ROLLING_OUT",
	"SETTINGS_TAKEN_BACK":   "SITE_CONFIG_ROLLED_BACK",
	"MDNS_FAILS":            "MDNS_FAILING",
	"REPORTS_REFUSED":       "REPORTS_REJECTED",
	"TIMES_NOT_KEPT":        "TIMESTAMPS_NOT_PRESERVED",
	"CENTRE_TOO_OLD":        "UPSTREAM_TOO_OLD",
	"CENTRE_DROPS":          "UPSTREAM_MAY_DROP",
}
