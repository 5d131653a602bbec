// Package private tests private clusters and their relays as processes, in a network namespace of their own.
package private
