#!/usr/bin/env bash
# The parts with power cuts and wrong clocks. Sourced by run.sh, never run.
# shellcheck disable=SC2016 # the guest's shell expands the variables

DEAD_RTC=1970-01-01T00:00:10
RESTORED=/run/glocal-clock/restored

check_journal() {
    local log='sudo journalctl -u glocal -o cat'
    check "'journalctl -p warning' has the site's warnings" soon mentions plant "$log -p warning" '^WARN '
    check 'it has no information' prints plant "$log -p warning | sed -n /^INFO/p" ''
    check 'no line has a second timestamp' prints plant "$log | sed -n '/^[0-9-]*T[0-9]/p'" ''
    check "the proxy's warnings have their priority" mentions plant 'sudo journalctl -u glocal-proxy@plant -o cat -p warning' '^warning: '
}

part_power() {
    # The files that the test itself has copied must survive.
    at hq sync
    at plant sync
    check 'the site acknowledges 200 readings' publish power-{1..200}
    cut_power hq
    check_journal
    check 'it acknowledges 200 more while the hub is off' publish power-{201..400}
    cut_power plant
    boot hq
    boot plant
    check 'after both power cuts, each reading is in the table once' soon table_has hq 'power-%' 400
    check_path hq after-power
    check 'a working hardware clock is left alone' at plant "systemctl is-active glocal-clock; test ! -e $RESTORED"
}

# is_between NUMBER LOWEST HIGHEST
is_between() {
    say "$1 should be between $2 and $3"
    [ "$1" -ge "$2" ] && [ "$1" -le "$3" ]
}

site_time() { at plant 'date +%s'; }

# has_saved SECONDS: the saved time is this one, or a little later.
has_saved() { is_between "$(at plant 'stat -c %Y /var/lib/glocal-clock/saved')" "$1" $(($1 + GUEST_SECONDS_MAX)); }

has_restored() { is_between "$(at plant "grep -xE '[0-9]+ [0-9]+' $RESTORED | cut -d ' ' -f 1")" "$1" $(($1 + GUEST_SECONDS_MAX)); }

set_clock() {
    must 'the clock is set' at plant "sudo date --set @$1"
    check 'the new time is saved at once' eventually 60 has_saved "$1"
    must 'the save ends' soon prints plant 'systemctl show --value --property ActiveState glocal-clock-save' inactive
}

# The last save is a day before the join, as if the power had failed right after a join. Only the credentials are newer.
boot_after_join() {
    local joined
    joined=$(at plant 'sudo stat -c %Y /var/lib/glocal/node.pem')
    must 'the saved time is outdated' at plant 'sudo systemctl stop glocal-clock-save.timer glocal
        sudo touch --no-create --date yesterday /var/lib/glocal-clock/saved /var/lib/glocal/streams.log
        sync'
    cut_power plant
    boot plant "$DEAD_RTC" offline
    check 'in 1970 and without a network, the site serves a device' soon publish clock-certificate
    check 'the clock is not before the join' is_between "$(site_time)" "$joined" "$(date +%s)"
    check 'no service has waited for the network' prints plant 'systemctl show --value --property ActiveState network-online.target' inactive
    check 'the status reports the restored clock' soon mentions plant 'sudo glocal status' 'clock.*(restored|synchronised)'
}

boot_after_correction() {
    local corrected
    must 'the services stop' at plant 'sudo systemctl stop glocal glocal-proxy@plant'
    set_clock "$(date --date '3 years' +%s)"
    must 'files get the wrong time' at plant 'sudo touch /var/lib/glocal/node.pem /var/lib/glocal-proxy/proxy.pem; sync'
    corrected=$(date +%s)
    set_clock "$corrected"
    cut_power plant
    boot plant "$DEAD_RTC" offline
    check 'the corrected time wins over a saved time and files from the future' has_restored "$corrected"
    check 'the site serves a device' soon publish clock-corrected
    check 'its proxy serves one, too' soon publish_by_proxy plant plant clock-password
    set_clock "$(date +%s)"
    check 'a correction ends the problem in the status' soon status_lacks plant 'clock.*(restored|synchronised)'
}

boot_after_shutdown() {
    local future
    future=$(date --date '1 year' +%s)
    must 'only a shutdown can save the next time' at plant "sudo systemctl disable --now glocal glocal-proxy@plant
        sudo systemctl stop glocal-clock-save.timer
        sudo date --set @$future"
    shut_down plant
    boot plant "$DEAD_RTC" offline
    check 'the time of the shutdown is restored' has_restored "$future"
    must 'the services are enabled again' at plant 'sudo systemctl enable glocal glocal-proxy@plant'
    shut_down plant
    boot plant
    check 'a corrected hardware clock wins over that time' is_between "$(site_time)" $(($(date +%s) - 60)) $(($(date +%s) + 60))
}

part_clock() {
    boot_after_join
    boot_after_correction
    boot_after_shutdown
    check 'the readings of these boots reach the table' soon table_has hq 'clock-%' 3
}
