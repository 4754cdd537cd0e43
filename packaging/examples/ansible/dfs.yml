# Installs dfs on Debian machines, and makes them one cluster. A second run changes nothing.
#   ansible-playbook -i inventory dfs.yml -e dfs_package=dfs_VERSION_amd64.deb
# The first host of the group `dfs` creates the file system. See the inventory beside this file.
- name: Set up dfs
  hosts: dfs
  become: true
  gather_facts: false
  vars:
    founder: "{{ groups['dfs'][0] }}"
    role: "{{ dfs_role | default('machine') }}"
    # A machine has this file once it is a member.
    certificate: "/var/lib/dfs/identity/{{ 'master' if role == 'master' else 'minion' }}/tls.crt"
  tasks:
    - name: Copy the package
      ansible.builtin.copy: {src: "{{ dfs_package }}", dest: /var/cache/dfs.deb, mode: "0644"}

    - name: Install it, on one machine at a time
      ansible.builtin.apt: {deb: /var/cache/dfs.deb}
      throttle: 1

    - name: Create the file system
      ansible.builtin.command:
        cmd: dfs init --copies {{ dfs_copies | default(3) }}
        creates: "{{ certificate }}"
      when: inventory_hostname == founder
      no_log: true

    - name: Look for this machine's certificate
      ansible.builtin.stat: {path: "{{ certificate }}", get_checksum: false}
      register: member

    - name: Get a token
      ansible.builtin.command: dfs invite {{ role }} --for 10m
      delegate_to: "{{ founder }}"
      register: invitation
      when: not member.stat.exists
      no_log: true

    - name: Join
      ansible.builtin.command: {cmd: dfs join -, stdin: "{{ invitation.stdout }}"}
      when: not member.stat.exists
      throttle: 1
      no_log: true

    - name: Offer volumes to Docker and Podman
      ansible.builtin.command:
        cmd: dfs volumes enable
        creates: /etc/systemd/system/sockets.target.wants/dfs-volumes.socket
      when: role != 'master'
