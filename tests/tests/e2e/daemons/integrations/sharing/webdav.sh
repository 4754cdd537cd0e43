# The WebDAV recipe and its column of the table, with curl.
source /run/test/rclone.sh
dav() {
    local path
    path=$(python3 -Sc 'import sys, urllib.parse; print(urllib.parse.quote(sys.argv[1]))' "$1")
    curl -fsS --cacert gateway.crt --netrc-file dfs.netrc "https://gateway:8443/$path" "${@:2}"
}
put() { dav "$2" -T "$1"; }
get() { dav "$1"; }
list() { dav '' -X PROPFIND -H 'Depth: 1'; }
serve WebDAV webdav
within 30 listens 8443
recipe WebDAV 2

prints '*error: 401' curl -fsS --cacert gateway.crt https://gateway:8443/report.txt
prints '*error: 401' dav report.txt -u team:wrong

find tree -type d | while read -r folder; do dav "$folder" -X MKCOL; done
find tree -type f | while read -r file; do put "$file" "$file"; done
diff -r tree $other/tree
cp -r tree $other/received
soon '*received*' list
find tree -type f -printf '%P\n' | while read -r file; do
    dav "received/$file" --create-dirs -o "back/$file"
done
diff -r tree back
check_served_folder $other prints
check_interruption $other curl --cacert gateway.crt --netrc-file dfs.netrc --limit-rate 300k -T large https://gateway:8443/replaced
prints '*href="report.txt"*' get ''

mkdir $other/links
ln -s ~team/target $other/links/file
dav links/ -X COPY -H 'Destination: https://gateway:8443/copied/' || true
prints '' grep -rs outside $other/copied

dav tree/empty -X LOCK -o /dev/null -d \
    '<lockinfo xmlns="DAV:"><lockscope><exclusive/></lockscope><locktype><write/></locktype></lockinfo>'
prints '*error: 423' put report.txt tree/empty
prints granted lock lockf $other/tree/empty
