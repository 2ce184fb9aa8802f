package kafka

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/aws"
)

// beginIAM implements SASL.begin for Amazon MSK, with a request that is signed with AWS Signature
// Version 4. The signature includes this host's time and the region, which comes from the broker's host name
// or from AWS_REGION. credentials is the content of an AWS credentials file.
func beginIAM(ctx context.Context, addr, credentials string) (sasl.Session, []byte, error) {
	auth, err := parseAWSCredentials(credentials)
	if err != nil {
		return nil, nil, fmt.Errorf("credentials_file in [uplink.kafka.sasl]: %w", err)
	}
	auth.UserAgent = "cistern"
	session, message, err := auth.AsManagedStreamingIAMMechanism().Authenticate(ctx, addr)
	if err != nil {
		return nil, nil, fmt.Errorf("%w: use the address provided by AWS, or set AWS_REGION in the environment", err)
	}
	return session, message, nil
}

// parseAWSCredentials parses a file in the format of ~/.aws/credentials, which is what tools that rotate
// temporary credentials write. It returns the "default" profile, or the only profile if there is just one.
// Its errors never quote the file's content.
func parseAWSCredentials(text string) (aws.Auth, error) {
	const defaultProfile = "default"
	profiles := map[string]aws.Auth{}
	name := defaultProfile
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if header, ok := strings.CutPrefix(line, "["); ok {
			header, _, _ = strings.Cut(header, "]")
			name = strings.TrimSpace(header)
			continue
		}
		key, value, _ := strings.Cut(line, "=")
		auth := profiles[name]
		value = strings.TrimSpace(value)
		switch strings.ToLower(strings.TrimSpace(key)) {
		case "aws_access_key_id":
			auth.AccessKey = value
		case "aws_secret_access_key":
			auth.SecretKey = value
		case "aws_session_token":
			auth.SessionToken = value
		default: // a comment, or another setting
			continue
		}
		profiles[name] = auth
	}
	auth, hasDefault := profiles[defaultProfile]
	if !hasDefault && len(profiles) > 1 {
		return auth, errors.New("it has several profiles, and none of them is [default]")
	}
	if !hasDefault {
		for _, only := range profiles {
			auth = only
		}
	}
	if auth.AccessKey == "" || auth.SecretKey == "" {
		return aws.Auth{}, errors.New("it needs the lines aws_access_key_id = ... and aws_secret_access_key = ..., as in ~/.aws/credentials")
	}
	return auth, nil
}

// awsReason returns the beginning of MSK's authentication failure message, such as "Access denied" or
// "Signature expired". It drops the rest, which may quote the signed request and its session token.
func awsReason(message string) string {
	message, _, _ = strings.Cut(message, "\n")
	if i := strings.Index(strings.ToLower(message), "x-amz-"); i >= 0 {
		message = message[:i]
	}
	return fmt.Sprintf("%.200q", message)
}
