---
argument_specs:
  main:
    short_description: Check the inventory, inspect the machines, and make a plan
    description: The playbooks of this collection use this role. Set its variables in the inventory, or with C(import_playbook).
    options:
      retcd_package:
        type: str
        required: true
        description: The deb, the rpm or the tar.gz on the control machine, relative to the inventory.
      retcd_backup_url:
        type: str
        required: true
        description: A directory that all members share, or C(s3://BUCKET/PREFIX).
      retcd_name:
        type: str
        description: The member's name. The default is the host's name in the inventory.
      retcd_address:
        type: str
        description: The IP address or DNS name at which members and clients reach it. The default is C(ansible_host).
      retcd_settings:
        type: dict
        default: {}
        description: Flags of all members, without the leading dashes.
      retcd_host_settings:
        type: dict
        default: {}
        description: Flags of one member, which override C(retcd_settings).
      retcd_environment:
        type: dict
        default: {}
        description: Other variables of the member, such as C(HTTPS_PROXY).
      retcd_s3_access_key:
        type: str
        description: The ID of the access key for S3.
      retcd_s3_secret_key:
        type: str
        no_log: true
        description: The secret of that key.
      retcd_applications:
        type: list
        elements: dict
        description: Applications and people. Each gets a certificate, a user and a role of its name.
        options:
          name:
            type: str
            required: true
            description: The name of the application or the person.
          read:
            type: list
            elements: str
            default: []
            description: The prefixes that it may read and watch.
          readwrite:
            type: list
            elements: str
            default: []
            description: The prefixes that it may also write.
          roles:
            type: list
            elements: str
            default: []
            description: Further roles, such as C(root) or the name of another entry.
      retcd_certificates:
        type: dict
        description: The paths of certificates that another tool writes on the machine. The playbooks then create no CA.
        options:
          ca: { type: str, required: true, description: The CAs of the clients and of C(cert). }
          cert: { type: str, required: true, description: The member's certificate for clients. }
          key: { type: str, required: true, description: Its key. }
          crl: { type: str, description: A revocation list for clients. }
          peer_ca: { type: str, description: The CAs of C(peer_cert). The default is C(ca). }
          peer_cert: { type: str, description: The member's certificate for other members. The default is C(cert). }
          peer_key: { type: str, description: Its key. The default is C(key). }
          peer_crl: { type: str, description: A revocation list for members. }
          root_cert: { type: str, required: true, description: The client certificate of a user with the role C(root). }
          root_key: { type: str, required: true, description: Its key. }
      retcd_extra_hosts:
        type: list
        elements: str
        default: []
        description: Further names or addresses in the members' certificates, such as that of a load balancer.
      retcd_renew_days:
        type: int
        default: 90
        description: Certificates that expire within this many days are renewed.
      retcd_secrets_dir:
        type: str
        description:
          - The directory with C(pki) and C(backup.key) on the control machine, relative to the inventory.
          - By default, it is the inventory's directory. If that is in a git work tree and has no secrets, it is the same path
            below C(~/.local/share/retcd).
      retcd_etcdutl:
        type: str
        default: etcdutl
        description: The etcdutl on the control machine.
      retcd_timeout:
        type: int
        default: 600
        description: Seconds that a member may take to start and catch up.
      retcd_bootstrap:
        type: bool
        default: false
        description: Allows an empty cluster although C(pki) is from an earlier one. Pass it once, with C(-e).
      retcd_adopt:
        type: bool
        default: false
        description: Lets C(apply) take over running members of retcd that were set up in another way. Pass it once, with C(-e).
      retcd_accept_pki:
        type: bool
        default: false
        description: Accepts a C(pki) that is behind the cluster. Pass it once, with C(-e).
      retcd_remove:
        type: list
        elements: str
        description: The members that the playbook C(remove_member) removes, separated by commas.
      retcd_ca_step:
        type: str
        choices: [trust, sign, finish]
        description: The step that the playbook C(rotate_ca) takes.
