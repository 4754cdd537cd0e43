# The S3 recipe and its column of the table, with s3cmd and the AWS command line.
source /run/test/rclone.sh
s3() { s3cmd -c dfs.s3cfg --no-progress "$@"; }
# Returns after the first attempt, because s3cmd retries a rejected upload for 45 s.
put() { head -n 1 < <(s3 put "$1" "s3://reports/$2" 2>&1); }
get() { s3 --quiet get "s3://reports/$1" -; }
list() { s3 ls s3://reports/; }
serve S3 s3
within 30 listens 9000
recipe S3 2

prints '*error: 40[03]' curl -fsS --cacert gateway.crt https://gateway:9000/reports/report.txt
prints '*SignatureDoesNotMatch*' s3 --access_key team --secret_key wrong ls

s3 sync tree s3://reports/
diff -r tree $other/reports/tree
cp -r tree $other/received
soon '*received*' s3 ls
mkdir back
s3 sync s3://received/ back/
diff -r tree back
check_served_folder $other/reports soon
put report.txt 'odd␉'
prints figures cat $other/reports/$'odd\t'
check_interruption $other/reports s3cmd -c dfs.s3cfg --limit-rate 300k put large s3://reports/replaced

export AWS_EC2_METADATA_DISABLED=true AWS_CONFIG_FILE=/dev/null AWS_SHARED_CREDENTIALS_FILE=/dev/null
rm $other/reports/report.txt
recipe S3 3
cmp report.txt $other/reports/report.txt
# The tree's largest file needs a multipart upload.
aws --endpoint-url https://gateway:9000 --region us-east-1 --ca-bundle gateway.crt s3 sync --quiet tree s3://reports/by-aws
diff -r tree $other/reports/by-aws
