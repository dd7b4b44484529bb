# The policy of writ dev, and of the authority on one person's machine. It adds no limit.
package writ

decision := {"allow": true}
