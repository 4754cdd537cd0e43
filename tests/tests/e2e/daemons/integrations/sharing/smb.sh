# The SMB recipe and its column of the table, with smbclient and smbprotocol.
export PASSWD=$(openssl rand -hex 8)
smb() { smbclient //gateway/shared -U team -c "$1"; }
get() { smb "get $1 -" 2> /dev/null; }
list() { smb ls; }
recipe SMB 1 <<< "$PASSWD"$'\n'"$PASSWD"
within 30 listens 445
recipe SMB 2
cmp report.txt $other/report.txt

prints '*ACCESS_DENIED*' smbclient //gateway/shared -U % -c ls
PASSWD=wrong prints '*LOGON_FAILURE*' smb ls
# SMB 2 has no encryption.
prints '*ACCESS_DENIED*' smbclient //gateway/shared -U team -m SMB2_10 -c ls

smb 'recurse; prompt; mput tree'
diff -r tree $other/tree
mkdir back
smb 'recurse; prompt; lcd back; mget tree'
diff -r tree back/tree

prints 'figures*' smb 'get REPORT.TXT -'
mkdir $other/names
touch $other/names/'a:b?'
prints '*A?????~? *' smb 'ls names/*'
ln -s ~team/report.txt $other/outside
prints '*NOT_FOUND*' smb 'get outside -'

ln -s report.txt $other/inside
prints figures get inside

prints 'team 644' stat -c '%U %a' $other/report.txt
install -m 600 report.txt $other/private
prints '*ACCESS_DENIED*' get private

# Previous Versions have a replaced file, and none that is private by now.
echo first | tee $other/draft > $other/closed
is_in_snapshot() { version=$(ls $other/.snapshot | tail -n 1) && grep -qs first $other/.snapshot/$version/closed; }
within 30 is_in_snapshot
echo second > $other/draft
chmod 600 $other/closed
version=$(sed 's/-/./g; s/T/-/; s/Z//; s/^/@GMT-/' <<< $version)
prints "*$version*" smb 'allinfo draft'
prints first get $version/draft
prints '*NT_STATUS_*' get $version/closed

check_changes prints $other
check_locks python3 -u /run/test/smb_lock.py
# Another mount ignores the share mode of the client that holds this file.
prints '*SHARING_VIOLATION*' smb 'rm by-client'
rm $other/by-client
